"""Commands that write the settings and credentials of a secure cluster, and of its applications.

init           `coord init`: the folders of the members and of the operator
app            `coord app`: the subtree, the quota and the credentials of an application
renew          `coord renew`: new certificates for all of them
folder         the layout of the cluster's folder, and how its files are written
hosts          the list of the members and their addresses
certificates   the CAs
subjects       the subjects of the applications' certificates
"""
