package lockfence;

/** The key of a lock or a fence, and the token that a holder shows there. */
record Claim(String key, long token) {}
