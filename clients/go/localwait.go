package lockfence

import "time"

// waited returns the option that tells the server how long the caller has stood in the local queue, or nil.
//
// A reader always sends it, to pass the writers that came later. For other modes it only feeds the server's statistics, and
// the server counts the rest of the wait itself once it knows the owner.
func (a *attempt) waited() []any {
	if a.joined.IsZero() {
		return nil
	}
	milliseconds := min(time.Since(a.joined), maxDuration).Milliseconds()
	if !a.options.shared && (milliseconds == 0 || a.leftTrace() || a.answer.refusesWaited.Load()) {
		return nil
	}
	return []any{"WAITED", milliseconds}
}

// isRefusalOfWaited tells the reply of module 2.0.0, which accepts the option only from readers. The request has changed nothing.
func isRefusalOfWaited(err error) bool {
	code, rest := errorReply(err)
	return code == "ERR" && rest == "WAITED needs SHARED"
}
