// A fenced deposit with Spring and JdbcTemplate. See ../sql.md.
//
// Add `spring-boot-starter-jdbc` to the setup in LockConfiguration.java. With a `TransactionTemplate`, you need no
// second bean. `JdbcTemplate` passes the transaction's own connection to the callback.

import java.sql.Connection;
import java.time.Duration;
import lockfence.*;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.transaction.support.TransactionTemplate;
import org.springframework.web.bind.annotation.*;

@RestController
record AccountController(Lockfence locks, JdbcTemplate jdbc, TransactionTemplate transaction) {
    @PostMapping("/accounts/{id}/deposits")   // not @Transactional
    void deposit(@PathVariable int id, @RequestParam int amount) throws InterruptedException {
        LockOptions options = LockOptions.defaults().maxWait(Duration.ofSeconds(30));
        try (HeldLock lock = locks.acquire("lock:account:" + id, options)) {
            transaction.executeWithoutResult(status -> {
                jdbc.execute((Connection connection) -> {
                    lock.fenceSql(connection);
                    return null;
                });
                int balance = jdbc.queryForObject("SELECT balance FROM accounts WHERE id = ?", Integer.class, id);
                jdbc.update("UPDATE accounts SET balance = ? WHERE id = ?", balance + amount, id);
            });
        }
    }
}
