package lockfence

import "testing"

func TestAPipelinePoolThatCannotBeLeftIsNoticed(t *testing.T) {
	withPool := new(struct{ PipelinePoolSize int })
	known := struct{ pipelinePool *int }{new(int)}
	if !leavePipelinePool(&known, withPool) || known.pipelinePool != nil {
		t.Error("a known driver keeps its pipeline pool")
	}
	if !leavePipelinePool(new(struct{}), new(struct{})) {
		t.Error("a driver with one pool is refused")
	}
	if leavePipelinePool(new(struct{}), withPool) {
		t.Error("a renamed field went unnoticed")
	}
}
