//go:build !oldest

package lockfence_test

import (
	"os/exec"
	"regexp"
	"testing"
)

// Some of the programs make an acquire fail on purpose. The one that waits for "free" tries again if the server is slow.
var failureWarning = regexp.MustCompile(`(?m)^.* WARN lockfence: the lock could not be acquired .*(WRONGTYPE|NOREPLICAS|lock=free .*has not answered).*\n`)

// Never change these programs: the folder names the release that they were written against.
func TestAProgramOfARelease(t *testing.T) {
	long(t)
	for _, release := range []string{"aafa747", "931e33a", "a58176a", "339a251", "89106d9", "bcf38ac"} {
		t.Run(release, func(t *testing.T) {
			printed, err := exec.Command("go", "run", "./released/"+release, startServer(t).address).CombinedOutput()
			equal(t, failureWarning.ReplaceAllString(string(printed), ""), "done\n")
			must(t, err)
		})
	}
}
