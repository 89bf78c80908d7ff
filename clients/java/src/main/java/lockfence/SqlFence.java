package lockfence;

import java.sql.Connection;
import java.sql.PreparedStatement;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Statement;

/**
 * Sets up PostgreSQL for {@link HeldLock#fenceSql}. The fence table has one row per lock, which records the highest
 * token seen so far.
 */
public final class SqlFence {
    // IF NOT EXISTS alone fails if two callers create the table at once, and overlooks a table in another schema.
    private static final String CREATE = """
            DO $$ BEGIN
              IF to_regclass('lockfence_fences') IS NULL THEN
                CREATE TABLE IF NOT EXISTS lockfence_fences (name TEXT PRIMARY KEY, token BIGINT NOT NULL);
              END IF;
            EXCEPTION WHEN unique_violation OR duplicate_table OR duplicate_object THEN NULL;
            END $$""";
    private static final String ADVANCE = """
            INSERT INTO lockfence_fences (name, token) VALUES (?, ?)
            ON CONFLICT (name) DO UPDATE SET token = excluded.token WHERE lockfence_fences.token <= excluded.token
            RETURNING token""";
    private static final String UNDEFINED_TABLE = "42P01";
    private static final String OUTSIDE = "fenceSql protects nothing outside of a transaction: "
            + "pass the connection of the transaction that writes your data. "
            + "In Spring, that is DataSourceUtils.getConnection(dataSource) in a @Transactional method. "
            + "See lockfence's docs/sql.md";

    private SqlFence() {}

    /**
     * Creates the {@code lockfence_fences} table, unless it already exists in the search path. If auto-commit is off,
     * you must commit afterwards.
     */
    public static void createTable(Connection connection) throws SQLException {
        try (Statement statement = connection.createStatement()) {
            statement.execute(CREATE);
        }
    }

    /** False if a later holder has been here. The row stays locked until the transaction ends. */
    static boolean advance(Connection connection, String name, long token) throws SQLException {
        if (connection.getAutoCommit()) {
            throw new IllegalStateException(OUTSIDE);
        }
        try (PreparedStatement statement = connection.prepareStatement(ADVANCE)) {
            statement.setString(1, name);
            statement.setLong(2, token);
            try (ResultSet rows = statement.executeQuery()) {
                return rows.next();
            }
        } catch (SQLException failure) {
            if (UNDEFINED_TABLE.equals(failure.getSQLState())) {
                throw new SQLException(
                        "the table lockfence_fences is missing: call SqlFence.createTable once",
                        UNDEFINED_TABLE,
                        failure);
            }
            throw failure;
        }
    }
}
