package lockfence.kit;

import java.io.File;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.SQLException;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;

/** A PostgreSQL with its own port and folder. */
public final class Postgres implements AutoCloseable {
    private final Path folder = Files.createTempDirectory("lockfence-postgres-");
    private final int port;

    public Postgres() throws IOException, InterruptedException {
        if (isRoot()) {
            Files.setOwner(
                    folder,
                    folder.getFileSystem().getUserPrincipalLookupService().lookupPrincipalByName("postgres"));
        }
        run("initdb", "--no-sync", "-U", "postgres", "-A", "trust", "-E", "UTF8", ".");
        port = Programs.freePort();
        run("pg_ctl", "start", "-D", ".", "-l", "log", "-o", "-F -k '' -h " + Server.HOST + " -p " + port);
    }

    public String url() {
        return "jdbc:postgresql://" + Server.HOST + ":" + port + "/postgres";
    }

    public Connection connect() throws SQLException {
        return DriverManager.getConnection(url(), "postgres", "");
    }

    private void run(String program, String... arguments) throws IOException, InterruptedException {
        // PostgreSQL refuses root.
        List<String> command = new ArrayList<>(isRoot() ? List.of("setpriv", "--reuid", "postgres") : List.of());
        command.add(find(program));
        command.addAll(List.of(arguments));
        Programs.run(folder, command);
    }

    /** Debian keeps the server's programs off the PATH. */
    private static String find(String program) {
        File[] versions = new File("/usr/lib/postgresql").listFiles();
        return versions == null ? program : Collections.max(List.of(versions)) + "/bin/" + program;
    }

    private static boolean isRoot() {
        return System.getProperty("user.name").equals("root");
    }

    @Override
    public void close() throws IOException, InterruptedException {
        run("pg_ctl", "stop", "-D", ".", "-m", "immediate");
        Programs.delete(folder);
    }
}
