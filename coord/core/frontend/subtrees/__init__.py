"""The interfaces through which a feature serves the requests for a subtree (`coord.core.features`).

backend   the interface of a kind of subtree
view      the znodes from which reads are answered
router    finds the backend that is mounted for the path of a request, if the path has a backend
mounted   applies the rules for order and ACLs to the requests of backends
gates     holds back the output of a connection until a backend allows it
"""
