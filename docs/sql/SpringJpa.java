// A fenced deposit with Spring and JPA. See ../sql.md.
//
// Add `spring-boot-starter-data-jpa` to the setup in LockConfiguration.java. Take the lock in a method that runs
// outside any transaction, and pass it to a `@Transactional` method of another bean. Spring ignores the annotation
// when a bean calls its own method.
//
// Keep the `refresh`. By default (`spring.jpa.open-in-view`), Spring Boot uses one Hibernate session for the whole
// request, so `find` returns the entity that the controller loaded before it had the lock.
//
// That session also keeps its database connection while the request waits for the lock, so the waiters for one busy
// lock can exhaust the connection pool. With `spring.jpa.open-in-view=false`, they hold no connection.

import jakarta.persistence.*;
import java.sql.SQLException;
import java.time.*;
import javax.sql.DataSource;
import lockfence.*;
import org.springframework.data.jpa.repository.JpaRepository;
import org.springframework.jdbc.datasource.DataSourceUtils;
import org.springframework.stereotype.Service;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.web.bind.annotation.*;

@Entity
@Table(name = "accounts")
class Account {
    @Id int id;
    int balance;
    LocalDate expiry;
}

interface AccountRepository extends JpaRepository<Account, Integer> {}

@RestController
record AccountController(Lockfence locks, AccountRepository accounts, AccountService service) {
    @PostMapping("/accounts/{id}/deposits")   // not @Transactional
    void deposit(@PathVariable int id, @RequestParam int amount) throws InterruptedException, SQLException {
        Account account = accounts.findById(id).orElseThrow();   // loaded before the lock

        LockOptions options = LockOptions.defaults().maxWait(Duration.ofSeconds(30));
        try (HeldLock lock = locks.acquire("lock:account:" + account.id, options)) {
            service.deposit(lock, id, amount);
        }
    }
}

@Service
class AccountService {
    private final DataSource dataSource;
    private final EntityManager entityManager;

    AccountService(DataSource dataSource, EntityManager entityManager) {
        this.dataSource = dataSource;
        this.entityManager = entityManager;
    }

    @Transactional(rollbackFor = Exception.class)
    public void deposit(HeldLock lock, int id, int amount) throws SQLException {
        lock.fenceSql(DataSourceUtils.getConnection(dataSource));   // Spring closes this connection
        Account account = entityManager.find(Account.class, id);
        entityManager.refresh(account);
        account.balance += amount;
    }
}
