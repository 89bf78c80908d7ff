package lockfence;

/**
 * Refuses a dependency that is too old for any lock to work, which would otherwise look like an outage. It tries what
 * the library needs, because a shaded jar shows no version, and some unsupported versions do work.
 */
final class Versions {
    private Versions() {}

    static void require(String dependency, Runnable use) {
        try {
            use.run();
        } catch (LinkageError tooOld) {
            throw new IllegalStateException("lockfence needs " + dependency + " or later", tooOld);
        }
    }
}
