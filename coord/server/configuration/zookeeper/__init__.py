"""Read ZooKeeper's configuration, and translate it into coord's settings.

entries      reads `zoo.cfg` and the JVM's flags
rules        the table that says for each entry whether it is translated, ignored or refused
jaas         reads the users and the keytab from a JAAS file
translation  converts the entries to settings
"""
