package lockfence;

import static lockfence.kit.Checks.eventually;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.lettuce.core.RedisClient;
import io.lettuce.core.RedisURI;
import java.util.ArrayList;
import java.util.List;
import java.util.Queue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentLinkedQueue;
import lockfence.LettucePool.Link;
import lockfence.kit.Scenario;
import lockfence.kit.Server;
import org.junit.jupiter.api.Test;

class LettucePoolTest extends Scenario {
    @Test
    void idleConnectionsCloseButForOne() throws Exception {
        RedisClient client = own(RedisClient.create(RedisURI.create(Server.HOST, server().port())));
        Queue<Runnable> sweeps = new ConcurrentLinkedQueue<>();
        List<Link> links = new ArrayList<>();
        LettucePool pool = new LettucePool(() -> client, link -> {}, sweep -> {
            sweeps.add(sweep);
            return new CompletableFuture<>();
        });
        own(() -> pool.close().get());
        eventually(() -> {
            pool.borrow().ifPresent(links::add);
            return links.size() == 5;
        });
        Link busy = links.remove(0);
        links.forEach(link -> pool.giveBack(link, true));
        assertEquals(1, sweeps.size());
        eventually(() -> {
            sweeps.remove().run();
            return sweeps.isEmpty();
        });
        eventually(() -> links.stream().filter(Link::isUsable).count() <= 1);
        assertTrue(busy.isUsable());
        assertTrue(pool.borrow().isPresent());
    }
}
