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
	kept    sync.Map // the locks of the request keep, by number

	mutex   sync.Mutex
	replies []map[string]any // in the order in which their operations ended
}

// start takes a copy of the worker, so that the operation keeps the present lock.
func (all *operations) start(w worker, o operation) {
	ctx, cancel := context.WithCancel(context.Background())
	all.cancels[o.number] = cancel
	go func() {
		result, err := w.serve(ctx, o.request, o.given)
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
}

func (all *operations) takeEnded() []map[string]any {
	all.mutex.Lock()
	defer all.mutex.Unlock()
	ended := append([]map[string]any{}, all.replies...)
	all.replies = nil
	return ended
}
