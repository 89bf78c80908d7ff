package lockfence;

import org.springframework.beans.factory.BeanCreationException;
import org.springframework.beans.factory.BeanFactory;
import org.springframework.beans.factory.BeanFactoryAware;
import org.springframework.beans.factory.BeanNameAware;
import org.springframework.beans.factory.aot.BeanFactoryInitializationAotContribution;
import org.springframework.beans.factory.aot.BeanFactoryInitializationAotProcessor;
import org.springframework.beans.factory.config.BeanDefinition;
import org.springframework.beans.factory.config.ConfigurableListableBeanFactory;
import org.springframework.beans.factory.support.DefaultListableBeanFactory;
import org.springframework.beans.factory.support.RootBeanDefinition;
import org.springframework.context.Lifecycle;
import org.springframework.context.SmartLifecycle;
import org.springframework.data.redis.connection.RedisConnectionFactory;

/** A {@link Lockfence} that hears when its connection factory is about to stop: Spring first stops a bean's dependents. */
final class SpringBean extends Lockfence implements BeanNameAware, BeanFactoryAware {
    private final SpringDriver driver;
    private final SmartLifecycle factory;
    private String name;

    SpringBean(SpringDriver driver, SmartLifecycle factory, Observer observer) {
        super(driver, observer);
        this.driver = driver;
        this.factory = factory;
    }

    @Override
    public void setBeanName(String name) {
        this.name = name;
    }

    @Override
    public void setBeanFactory(BeanFactory beanFactory) {
        // The definition outlives this bean, which the application may replace along with its factory.
        String listener = name + ".stopListener#" + System.identityHashCode(factory);
        if (beanFactory instanceof DefaultListableBeanFactory beans) {
            for (String candidate : beans.getBeanNamesForType(RedisConnectionFactory.class, false, false)) {
                if (factory.equals(beans.getSingleton(candidate))) {
                    if (!beans.containsBeanDefinition(listener)) {
                        beans.registerBeanDefinition(listener, listenerDefinition());
                    }
                    beans.registerDependentBean(candidate, listener);
                    createIfAllowed(beans, listener);
                }
            }
        }
    }

    /** Creating the listener at shutdown needs the singleton lock, whose holder may be waiting for that shutdown. */
    private static void createIfAllowed(BeanFactory beans, String listener) {
        try {
            beans.getBean(listener);
        } catch (BeanCreationException refused) {
            // Spring refuses on a background bootstrap thread, and then creates the listener at the end of startup.
        }
    }

    /**
     * Registering an instance needs Spring's singleton lock, whose holder may be waiting for this bean. A definition does
     * not, and Spring creates every {@link SmartLifecycle} before it starts or stops any.
     */
    private BeanDefinition listenerDefinition() {
        RootBeanDefinition definition = new RootBeanDefinition(StopListener.class, StopListener::new);
        definition.setRole(BeanDefinition.ROLE_INFRASTRUCTURE);
        definition.setSynthetic(true); // keeps the application's aspects and post-processors away
        definition.setAutowireCandidate(false);
        return definition;
    }

    /** A bean of its own. If the Lockfence were a {@link Lifecycle}, Spring would stop its dependents before their phase. */
    private final class StopListener implements SmartLifecycle, BeanFactoryInitializationAotProcessor {
        /** In a higher phase this bean would stop too soon, and in a lower one Spring would start the factory too soon. */
        @Override
        public int getPhase() {
            return factory.getPhase();
        }

        @Override
        public boolean isAutoStartup() {
            return false;
        }

        @Override
        public boolean isPauseable() {
            return false;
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

        /**
         * An AOT build cannot generate code for this bean's supplier, but it skips beans that are AOT processors. The
         * attribute that has the same effect needs Boot 3.4.
         */
        @Override
        public BeanFactoryInitializationAotContribution processAheadOfTime(ConfigurableListableBeanFactory beans) {
            return null;
        }
    }
}
