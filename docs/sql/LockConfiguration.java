// The setup for Spring Boot. See ../sql.md.
//
// Both Spring examples need `spring-boot-starter-webmvc` and `spring-boot-starter-data-redis`, your
// `spring.datasource.*` settings, `spring.data.redis.host=127.0.0.1`, `spring.data.redis.port=7379`, and this bean.
//
// Put the classes in your application's package. The controllers are records for brevity. Use an ordinary class if
// Spring needs to proxy your controller, because a record is final.

import lockfence.*;
import org.springframework.context.annotation.*;
import org.springframework.data.redis.connection.RedisConnectionFactory;

@Configuration
class LockConfiguration {
    @Bean
    Lockfence lockfence(RedisConnectionFactory redis) {
        return SpringLockfence.create(redis);
    }
}
