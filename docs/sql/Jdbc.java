// A fenced deposit with JDBC. See ../sql.md.
//
// Use this form only where no framework manages your transactions.

import java.sql.*;
import java.time.Duration;
import javax.sql.DataSource;
import lockfence.*;

record Bank(Lockfence locks, DataSource dataSource) {
    void deposit(int id, int amount) throws InterruptedException, SQLException {
        LockOptions options = LockOptions.defaults().maxWait(Duration.ofSeconds(30));
        try (HeldLock lock = locks.acquire("lock:account:" + id, options);
                Connection connection = dataSource.getConnection()) {
            connection.setAutoCommit(false);
            try (var read = connection.prepareStatement("SELECT balance FROM accounts WHERE id = ?");
                    var write = connection.prepareStatement("UPDATE accounts SET balance = ? WHERE id = ?")) {
                lock.fenceSql(connection);
                read.setInt(1, id);
                ResultSet account = read.executeQuery();
                account.next();
                write.setInt(1, account.getInt("balance") + amount);
                write.setInt(2, id);
                write.executeUpdate();
                connection.commit();
            } catch (SQLException | RuntimeException error) {
                connection.rollback();
                throw error;
            }
        }
    }
}
