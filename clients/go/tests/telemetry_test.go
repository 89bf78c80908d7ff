//go:build !oldest

package lockfence_test

import (
	"os"
	"os/exec"
	"strings"
	"testing"
)

func TestTheReadmeTracesAndMeasures(t *testing.T) {
	long(t)
	readme, err := os.ReadFile("../README.md")
	must(t, err)
	example, err := os.ReadFile("telemetry/readme.go")
	must(t, err)
	equal(t, strings.Contains(string(readme), "```go\n"+string(example)+"```"), true)

	program := exec.Command("go", "run", "./telemetry", startServer(t).address)
	program.Stderr = os.Stderr
	printed, err := program.Output()
	must(t, err)
	equal(t, string(printed), `closed > lock wait: status Error, covers the wait: false
first > lock wait: status Unset, covers the wait: true
lock.duration in s {kind=acct,outcome=granted,phase=wait}: 3
lock.duration in s {kind=acct,outcome=released,phase=hold}: 3
lock.duration in s {kind=other,outcome=failed,phase=wait}: 1
second > lock wait: status Unset, covers the wait: true
`)
}
