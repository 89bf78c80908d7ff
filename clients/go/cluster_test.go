package lockfence

import "testing"

func TestADriverThatHidesItsNodesDoesNoHarm(t *testing.T) {
	type client struct{ nodes any }
	for change, driver := range map[string]any{"no field": new(struct{}), "no nodes": new(client), "no All": &client{1}} {
		if nodes := nodesOf(driver); nodes != nil {
			t.Errorf("%s: got %v, want no nodes", change, nodes)
		}
	}
}
