"""A fenced write on a connection of the user's client.

It is a command of that client, so that the program's hooks and its WAIT cover the write.

    write            supervises one write, so that the driver sends it at most once
    hooks, wire      its access to the driver's connection, and to the socket
    destination      the primary to which it must go
    turns, tenancy   when it may use the user's pool
"""
