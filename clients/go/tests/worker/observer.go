package main

import (
	"context"
	"os"
	"sync"
	"time"

	"lockfence.invalid/lockfence"
)

func init() {
	if os.Getenv("OBSERVE") == "1" {
		seen := new(events)
		observerOptions, takeEvents = []lockfence.Option{lockfence.Observer(seen.add)}, seen.take
	}
}

type events struct {
	mutex sync.Mutex
	list  []map[string]any
}

func (e *events) add(_ context.Context, event lockfence.Event) {
	fields := map[string]any{
		"phase":    event.Phase,
		"names":    event.Names,
		"duration": float64(event.Duration) / float64(time.Millisecond),
		"outcome":  event.Outcome,
		"error":    nil,
	}
	if event.Err != nil {
		fields["error"] = describe(event.Err)
	}
	e.mutex.Lock()
	defer e.mutex.Unlock()
	e.list = append(e.list, fields)
}

func (e *events) take() []map[string]any {
	e.mutex.Lock()
	defer e.mutex.Unlock()
	taken := append([]map[string]any{}, e.list...)
	e.list = nil
	return taken
}
