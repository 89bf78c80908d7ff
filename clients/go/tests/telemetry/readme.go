package main

import (
	"context"
	"strings"
	"time"

	"github.com/redis/go-redis/v9"
	"go.opentelemetry.io/otel"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/metric"
	"go.opentelemetry.io/otel/trace"
	"lockfence.invalid/lockfence"
)

func newObservedLocks(client redis.UniversalClient) (*lockfence.Lockfence, error) {
	tracer := otel.Tracer("locks")
	durations, err := otel.Meter("locks").Float64Histogram("lock.duration", metric.WithUnit("s"),
		metric.WithExplicitBucketBoundaries(0.001, 0.005, 0.025, 0.1, 0.5, 2.5, 10, 60))
	if err != nil {
		return nil, err
	}
	return lockfence.New(client, lockfence.Observer(func(ctx context.Context, event lockfence.Event) {
		labels := []attribute.KeyValue{
			attribute.String("phase", string(event.Phase)),
			attribute.String("outcome", string(event.Outcome)),
			attribute.String("kind", kindOf(event.Names[0])),
		}
		durations.Record(ctx, event.Duration.Seconds(), metric.WithAttributes(labels...))
		if event.Phase == lockfence.PhaseWait {
			began := time.Now().Add(-event.Duration)
			_, span := tracer.Start(ctx, "lock wait", trace.WithTimestamp(began), trace.WithAttributes(labels...))
			if event.Outcome == lockfence.OutcomeFailed {
				span.SetStatus(codes.Error, event.Err.Error())
			}
			span.End()
		}
	}))
}

// kindOf returns "acct" for "lock:{acct:42}".
func kindOf(name string) string {
	for _, kind := range []string{"acct", "item", "video"} {
		if strings.HasPrefix(name, "lock:{"+kind+":") {
			return kind
		}
	}
	return "other"
}
