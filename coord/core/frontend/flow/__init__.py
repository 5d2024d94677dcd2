"""The path from a request's bytes to its reply's bytes, with the time and memory limits along it.

intake           splits the bytes of a client into frames, and serves them within the time budget of a turn
backlog          orders and limits the requests that wait for a later turn
fair_queue       admits the commands of all connections to the log in a fair order
read_scheduler   decides at which moment a read is answered
reply_queue      keeps the replies of each connection in the order of its requests
output           collects the bytes for each client until the end of the turn
"""
