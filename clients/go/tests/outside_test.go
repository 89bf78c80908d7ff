//go:build oldest

package lockfence_test

import (
	"fmt"
	"go/importer"
	"go/token"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/redis/go-redis/v9"
)

func TestTheDriverIsTheOldest(t *testing.T) { equal(t, redis.Version(), oldestDriver) }

// codeInReadme returns the README's blocks in one language.
func codeInReadme(t *testing.T, language string) (blocks []string) {
	readme, err := os.ReadFile("../README.md")
	must(t, err)
	for _, rest := range strings.Split(string(readme), "```"+language+"\n")[1:] {
		block, _, _ := strings.Cut(rest, "```")
		blocks = append(blocks, block)
	}
	return blocks
}

// buildOutside builds a program with the commands of the README, and returns its folder.
func buildOutside(t *testing.T, source string) string {
	checkout, err := filepath.Abs("../../..")
	must(t, err)
	folder := t.TempDir()
	must(t, os.WriteFile(filepath.Join(folder, "main.go"), []byte(source), 0o600))
	build := exec.Command("sh", "-ec", strings.ReplaceAll(codeInReadme(t, "sh")[0], "../lockfence", "$CHECKOUT"))
	build.Dir, build.Env = folder, append(os.Environ(), "CHECKOUT="+checkout)
	if output, err := build.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, output)
	}
	return folder
}

func TestTheReadmeRunsOnOneServerAndOnACluster(t *testing.T) {
	single, nodes := startServer(t), startCluster(t, 2)
	// TestTheReadmeTracesAndMeasures runs the block that needs OpenTelemetry.
	blocks := slices.DeleteFunc(codeInReadme(t, "go"), func(block string) bool { return strings.Contains(block, "opentelemetry") })
	// The later blocks are functions for the same file.
	const callOthers = `
func init() {
	if os.Getenv("OTHERS") != "" {
		locks, _ := lockfence.New(redis.NewUniversalClient(&redis.UniversalOptions{Addrs: os.Args[1:]}))
		ctx := context.Background()
		data, _ := lockfence.New(redis.NewClient(&redis.Options{Addr: os.Getenv("DATA")}))
		text, err := begin(ctx, locks)
		if err := errors.Join(err, finish(ctx, locks, text), restock(ctx, locks, data)); err != nil {
			log.Fatal(err)
		}
		fmt.Println(read(ctx, locks), export(ctx, locks), transfer(ctx, locks))
	}
}`
	folder := buildOutside(t, strings.Join(blocks, "\n")+callOthers)
	for s, addresses := range map[*server][]string{single: {single.address}, nodes[0]: {nodes[1].address, nodes[0].address}} {
		plain := startBare(t) // the tokens of two servers cannot share a fence
		for others, want := range []string{"balance: 10\n", "<nil> <nil> <nil>\nbalance: 20\n"} {
			program := exec.Command(filepath.Join(folder, "example"), addresses...)
			program.Env = append(os.Environ(), "OTHERS="+strings.Repeat("1", others), "DATA="+plain.address)
			printed, err := program.CombinedOutput()
			if err != nil {
				t.Fatalf("%v\n%s", err, printed)
			}
			equal(t, strings.HasSuffix(string(printed), want), true)
		}
		equal(t, fmt.Sprint(s.do(t, "MGET", "{bank}:a", "{bank}:b")), "[-30 30]")
		equal(t, s.do(t, "GET", "{video:7}:state"), "done")
		equal(t, plain.do(t, "GET", "{item:7}:stock"), "5")
	}

	list := exec.Command("go", "list", "-m", "all")
	list.Dir = folder
	modules, err := list.Output()
	must(t, err)
	equal(t, strings.Contains(string(modules), "go-redis/v9 v"+oldestDriver), true)
	for _, ofTests := range []string{"pgx", "gocron", "goleak", "opentelemetry"} {
		equal(t, strings.Contains(string(modules), ofTests), false)
	}
}

// It would run writes twice. A user's `replace` line can choose it, although the library asks for a later one.
func TestAnOlderDriverDoesNotCompile(t *testing.T) {
	replace := exec.Command("sh", "-ec", `
		go mod edit -replace github.com/redis/go-redis/v9=github.com/redis/go-redis/v9@v9.18.0
		go list -mod=mod -deps`)
	replace.Dir = buildOutside(t, codeInReadme(t, "go")[0])
	if output, err := replace.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, output)
	}
	// Checking the types is enough. To compile one more go-redis would take a minute.
	t.Chdir(replace.Dir)
	_, err := importer.ForCompiler(token.NewFileSet(), "source", nil).Import("lockfence.invalid/lockfence")
	mentions(t, err, "NoRetry undefined")
}

func TestAFrozenProgramOutsideTheCheckoutIsFenced(t *testing.T) {
	s := startServer(t)
	source, err := os.ReadFile("testdata/outside.go")
	must(t, err)
	program := exec.CommandContext(t.Context(), filepath.Join(buildOutside(t, string(source)), "example"), s.address)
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
