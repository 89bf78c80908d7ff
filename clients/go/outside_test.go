package lockfence_test

import (
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
)

// The program is built with the commands of the README.
func TestAFrozenProgramOutsideTheCheckoutIsFenced(t *testing.T) {
	long(t)
	s := startServer(t)
	readme, err := os.ReadFile("README.md")
	must(t, err)
	_, install, _ := strings.Cut(string(readme), "```sh\n")
	install, _, _ = strings.Cut(install, "```")
	checkout, err := filepath.Abs("../..")
	must(t, err)
	folder := t.TempDir()
	must(t, os.CopyFS(folder, os.DirFS("testdata")))
	build := exec.Command("sh", "-ec", "go mod init example\n"+strings.ReplaceAll(install, "$HOME/lockfence", "$CHECKOUT")+"go build")
	build.Dir, build.Env = folder, append(os.Environ(), "CHECKOUT="+checkout)
	if output, err := build.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, output)
	}

	program := exec.CommandContext(t.Context(), filepath.Join(folder, "example"), s.address)
	input, err := program.StdinPipe()
	must(t, err)
	output, err := program.StdoutPipe()
	must(t, err)
	must(t, program.Start())
	_, err = fmt.Fscanf(output, "acquired\n")
	must(t, err)
	must(t, program.Process.Signal(syscall.SIGSTOP))
	must(t, take(t, s.locks(t), "a").Write(background, "data", "new", 0))
	fmt.Fprintln(input)
	must(t, program.Process.Signal(syscall.SIGCONT))

	printed, _ := io.ReadAll(output)
	must(t, program.Wait())
	equal(t, string(printed), "lost: true\nfenced: true\n")
	equal(t, s.do(t, "GET", "data"), "new")
}
