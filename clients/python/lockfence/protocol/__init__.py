"""What to send, and when a lock is held or lost, by docs/internals/quorum.md. One server is a quorum of one.

There is no clock and no socket here. Each procedure is a generator that gets both from a `messages.Port`.

    attempt, round, order   getting a lock
    place, head             waiting for it: in the queue of one server, then at the others
    deadline, memory        how long a caller waits, and what earlier waits have shown
    hold                    keeping it
    release                 giving it back
    terms                   the settings of one lock, and its commands
    detached, info          a lock as a string, LOCK.INFO
"""
