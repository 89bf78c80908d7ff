// Runs the README's observer with OpenTelemetry's SDK, and prints what was exported: telemetry host:port
//
// It is a program of its own, so that the SDK is not compiled a second time for the race detector.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/redis/go-redis/v9"
	"go.opentelemetry.io/otel"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/sdk/metric"
	"go.opentelemetry.io/otel/sdk/metric/metricdata"
	"go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"

	"lockfence.invalid/lockfence"
)

const name = "lock:{acct:42}"

var background = context.Background()

func main() {
	spans, metrics := tracetest.NewInMemoryExporter(), metric.NewManualReader()
	otel.SetTracerProvider(trace.NewTracerProvider(trace.WithSyncer(spans)))
	otel.SetMeterProvider(metric.NewMeterProvider(metric.WithReader(metrics)))
	client := redis.NewClient(&redis.Options{Addr: os.Args[1]})
	locks, err := newObservedLocks(client)
	check(err)

	blocked := waitBehindLocalWaiter(locks)
	client.Close()
	request(background, "closed", locks, "report 7")

	lines := append(describeSpans(spans.GetSpans(), blocked), describeMetrics(metrics)...)
	slices.Sort(lines)
	for _, line := range lines {
		fmt.Println(line)
	}
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func request(ctx context.Context, spanName string, locks *lockfence.Lockfence, name string) {
	ctx, span := otel.Tracer("application").Start(ctx, spanName)
	defer span.End()
	if lock, err := locks.Acquire(ctx, name); err == nil {
		check(lock.Release(ctx))
	}
}

// awaited is a context that tells when a call begins to wait for it.
type awaited struct {
	context.Context
	tell func()
}

func (a awaited) Done() <-chan struct{} {
	a.tell()
	return a.Context.Done()
}

type period struct{ from, to time.Time }

// waitBehindLocalWaiter returns a period in which both of its requests were waiting.
func waitBehindLocalWaiter(locks *lockfence.Lockfence) period {
	holder, err := locks.Acquire(background, name)
	check(err)
	var requests sync.WaitGroup
	for _, spanName := range []string{"first", "second"} {
		isWaiting := make(chan struct{})
		ctx := awaited{Context: background, tell: sync.OnceFunc(func() { close(isWaiting) })}
		requests.Go(func() { request(ctx, spanName, locks, name) })
		<-isWaiting
	}
	from := time.Now()
	time.Sleep(50 * time.Millisecond)
	blocked := period{from: from, to: time.Now()}
	check(holder.Release(background))
	requests.Wait()
	return blocked
}

func describeSpans(spans tracetest.SpanStubs, blocked period) (lines []string) {
	for _, parent := range spans {
		for _, span := range spans {
			if span.Parent.Equal(parent.SpanContext) {
				// The example reads the clock a moment after the library, which shifts the span but does not shorten it.
				// The shift has no bound, so the parent's times place the span.
				covers := parent.StartTime.Before(blocked.to) && !span.EndTime.After(parent.EndTime) &&
					span.EndTime.Sub(span.StartTime) >= blocked.to.Sub(blocked.from)
				lines = append(lines, fmt.Sprintf("%s > %s: status %v, covers the wait: %t", parent.Name, span.Name, span.Status.Code, covers))
			}
		}
	}
	return lines
}

func describeMetrics(reader metric.Reader) (lines []string) {
	var collected metricdata.ResourceMetrics
	check(reader.Collect(background, &collected))
	histogram := collected.ScopeMetrics[0].Metrics[0]
	for _, point := range histogram.Data.(metricdata.Histogram[float64]).DataPoints {
		labels := point.Attributes.Encoded(attribute.DefaultEncoder())
		lines = append(lines, fmt.Sprintf("%s in %s {%s}: %d", histogram.Name, histogram.Unit, labels, point.Count))
	}
	return lines
}
