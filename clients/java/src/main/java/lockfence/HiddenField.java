package lockfence;

import java.lang.reflect.Field;
import java.util.concurrent.Callable;
import org.springframework.aop.framework.Advised;

/** A field of Jedis or Spring that the library cannot work without. If it is missing, only reading it fails. */
final class HiddenField {
    private Field field;
    private Exception missing;

    /** The lookup names its field as a constant, which the build of a native image recognizes. */
    HiddenField(Callable<Field> lookup) {
        try {
            field = lookup.call();
            field.setAccessible(true);
        } catch (Exception hidden) {
            missing = hidden;
        }
    }

    Object read(Object owner) {
        try {
            if (missing == null) {
                return field.get(owner);
            }
        } catch (IllegalAccessException impossible) {
            throw new IllegalStateException("the field has been made accessible", impossible);
        }
        throw new IllegalStateException(
                "lockfence cannot read a field of " + owner.getClass().getName() + " (" + missing
                        + "): use one of the tested versions in docs/languages.md",
                missing);
    }

    /** The fields of a proxy, as of a {@code @Lazy} or {@code @RefreshScope} bean, are empty. */
    static Object behindSpringProxy(Object bean) {
        if (!bean.getClass().getName().contains("SpringCGLIB$$")) {
            return bean;
        }
        Object target = OnSpring.targetOf(bean);
        return target == null ? bean : behindSpringProxy(target);
    }

    /** A class of its own, which is loaded only if the application has Spring. */
    private static final class OnSpring {
        static Object targetOf(Object proxy) {
            try {
                return proxy instanceof Advised advised
                        ? advised.getTargetSource().getTarget()
                        : null;
            } catch (Exception failure) {
                throw new IllegalStateException(
                        "cannot get the bean behind " + proxy.getClass().getName(), failure);
            }
        }
    }
}
