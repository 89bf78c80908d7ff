package lockfence

import (
	"log/slog"
	"sync/atomic"
	"time"
)

// logPatience is how long a call waits for its warning. A handler blocks while its output is full.
const logPatience = 250 * time.Millisecond

// stalledWarning is the latest warning that took longer.
var stalledWarning atomic.Pointer[task]

// warn returns when the log has the warning, unless the log has stalled. Its callers limit the number of warnings.
func warn(message string, attributes ...any) {
	logging := spawn(func() error {
		defer func() { _ = recover() }() // the application cannot recover a panic of its handler on this goroutine
		slog.Warn(message, attributes...)
		return nil
	})
	if earlier := stalledWarning.Load(); earlier != nil && !earlier.isDone() {
		return
	}
	if !logging.awaitFor(logPatience) {
		stalledWarning.Store(logging)
	}
}
