package lockfence

import (
	"encoding/json"
	"os"
	"testing"
	"time"
)

func TestTheSharedStringsOfDetachedLocks(t *testing.T) {
	var cases struct {
		Valid []struct {
			Name, Owner, Mode, Text string
			Token, Servers          int64
			TTL                     time.Duration `json:"ttl_ms"`
			Hold                    time.Duration `json:"hold_ms"`
		}
		Damaged []string
	}
	file, err := os.ReadFile("../conformance/shared/detached.json")
	if err != nil || json.Unmarshal(file, &cases) != nil || len(cases.Valid) == 0 || len(cases.Damaged) == 0 {
		t.Fatal("detached.json has no cases: ", err)
	}
	modes := map[string]options{"shared": {shared: true}, "limit3": {limit: 3}}
	for _, valid := range cases.Valid {
		want := detached{name: valid.Name, owner: valid.Owner, token: valid.Token, servers: valid.Servers, options: modes[valid.Mode]}
		want.ttl, want.holdAtLeast = valid.TTL*time.Millisecond, valid.Hold*time.Millisecond
		if got, err := parseDetached(" " + valid.Text + "\r\n"); got != want || want.String() != valid.Text {
			t.Errorf("%s: read %v (%v), and wrote %v", valid.Text, got, err, want)
		}
	}
	for _, text := range cases.Damaged {
		if _, err := parseDetached(text); err != errDamaged {
			t.Errorf("%q: got the error %v", text, err)
		}
	}
}
