package main

import (
	"context"
	"encoding/json"
	"errors"
	"sync"
)

// operation is a request that runs in the background.
type operation struct {
	number  int
	request string
	given   arguments
}

func (o *operation) UnmarshalJSON(text []byte) error {
	return json.Unmarshal(text, &[]any{&o.number, &o.request, &o.given})
}

type operations struct {
	cancels map[int]context.CancelFunc

	mutex   sync.Mutex
	replies []map[string]any // in the order in which their operations ended
}

// watchedContext shows when an operation begins to wait, because only then does it ask for Done.
type watchedContext struct {
	context.Context
	onWait func()
}

func (c watchedContext) Done() <-chan struct{} {
	c.onWait()
	return c.Context.Done()
}

// start takes a copy of the worker, so that the operation keeps the present lock.
// The channel closes when the operation waits or has ended.
func (all *operations) start(w worker, o operation) <-chan struct{} {
	ctx, cancel := context.WithCancel(context.Background())
	all.cancels[o.number] = cancel
	waits := make(chan struct{})
	onWait := sync.OnceFunc(func() { close(waits) })
	go func() {
		defer onWait()
		result, err := w.serve(watchedContext{ctx, onWait}, o.request, o.given)
		reply := map[string]any{"number": o.number, "result": result}
		if errors.Is(err, context.Canceled) {
			reply["error"] = "Cancelled"
		} else if err != nil {
			reply["error"] = describe(err)
		}
		all.mutex.Lock()
		defer all.mutex.Unlock()
		all.replies = append(all.replies, reply)
	}()
	return waits
}

func (all *operations) takeEnded() []map[string]any {
	all.mutex.Lock()
	defer all.mutex.Unlock()
	ended := append([]map[string]any{}, all.replies...)
	all.replies = nil
	return ended
}
