"""What to send, and when a lock is held or lost. docs/quorum.md states the rule; one server is a quorum of one.

There is no clock and no socket here. Each procedure is a generator that gets both from a `messages.Port`.

    attempt, round, order   getting a lock
    hold                    keeping it
    release                 giving it back
    terms                   the settings of one lock, and its commands
    detached, info, script  a lock as a string, LOCK.INFO, transactions
"""
