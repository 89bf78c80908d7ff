package lockfence.kit;

import java.util.logging.LogManager;
import java.util.logging.LogRecord;
import java.util.logging.Logger;

/**
 * A logging configuration for a program that stalls its log. On a busy machine a request can time out, and the warning
 * about that is logged on the waiting thread, which would then hang. All other lines still reach the program's filter.
 */
public final class WithoutOutageWarnings {
    public static final String JAVA_OPTION =
            "-Djava.util.logging.config.class=" + WithoutOutageWarnings.class.getName();

    private static final Logger LOGGER = new Logger("lockfence", null) {
        @Override
        public void log(LogRecord line) {
            if (!line.getMessage().startsWith("still waiting for lock")) {
                super.log(line);
            }
        }
    };

    public WithoutOutageWarnings() {
        LogManager.getLogManager().addLogger(LOGGER);
    }
}
