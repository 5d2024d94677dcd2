"""The server's settings: their types, and how they are read from a file, the environment and flags.

settings      the types, defaults and meanings; begin here
keys          the key, the flag and the variable of each setting
loading       reads the file and the flags
environment   reads the variables
misspellings  finds the variables that resemble a setting
durations     parses durations
sizes         parses sizes
principals    the rules that turn a Kerberos principal into a user name
bypasses      refuses settings that let a process bypass a protection
zookeeper     refuses ZooKeeper's configuration and data
stored        compares the settings with the data directory
warnings      valid settings that the operator probably did not intend
"""
