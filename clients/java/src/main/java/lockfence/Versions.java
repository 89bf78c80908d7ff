package lockfence;

/** Refuses a driver that is too old to work. It tries what the library needs, because a shaded jar shows no version. */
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
