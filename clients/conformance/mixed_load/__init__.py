"""One seeded load of all lock modes, from all libraries at once. test_mixed_load.py runs it."""
