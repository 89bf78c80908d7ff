package lockfence;

import org.springframework.beans.factory.BeanFactory;
import org.springframework.beans.factory.BeanFactoryAware;
import org.springframework.beans.factory.BeanNameAware;
import org.springframework.beans.factory.config.ConfigurableListableBeanFactory;
import org.springframework.context.Lifecycle;
import org.springframework.context.Phased;
import org.springframework.context.SmartLifecycle;
import org.springframework.data.redis.connection.RedisConnectionFactory;

/** A {@link Lockfence} that hears when its connection factory is about to stop: Spring first stops a bean's dependents. */
final class SpringBean extends Lockfence implements BeanNameAware, BeanFactoryAware {
    private final SpringDriver driver;
    private final SmartLifecycle factory;
    private String name;

    SpringBean(SpringDriver driver, SmartLifecycle factory) {
        super(driver);
        this.driver = driver;
        this.factory = factory;
    }

    @Override
    public void setBeanName(String name) {
        this.name = name;
    }

    @Override
    public void setBeanFactory(BeanFactory beanFactory) {
        String listener = name + ".stopListener";
        if (beanFactory instanceof ConfigurableListableBeanFactory beans) {
            for (String candidate : beans.getBeanNamesForType(RedisConnectionFactory.class, false, false)) {
                if (factory.equals(beans.getSingleton(candidate))) {
                    if (!beans.containsSingleton(listener)) {
                        beans.registerSingleton(listener, new StopListener());
                    }
                    beans.registerDependentBean(candidate, listener);
                }
            }
        }
    }

    /** A bean of its own. If the Lockfence were a {@link Lifecycle}, Spring would stop its dependents before their phase. */
    private final class StopListener implements Lifecycle, Phased {
        /** In a higher phase this bean would stop too soon, and in a lower one Spring would start the factory too soon. */
        @Override
        public int getPhase() {
            return factory.getPhase();
        }

        @Override
        public boolean isRunning() {
            return factory.isRunning();
        }

        @Override
        public void start() {}

        @Override
        public void stop() {
            driver.prepareForStop();
        }
    }
}
