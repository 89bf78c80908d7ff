"""The user's SQL connections, on which `lockfence.sql` advances fences."""
