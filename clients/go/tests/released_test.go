//go:build !oldest

package lockfence_test

import (
	"database/sql"
	"os/exec"
	"regexp"
	"testing"
)

// The program asks a server without the module for a lock.
var missingModuleWarning = regexp.MustCompile(`(?m)^.* WARN lockfence: the lock could not be acquired .*unknown command.*\n`)

// Never change this program: its directory names the release that it was written against.
func TestAProgramOfARelease(t *testing.T) {
	long(t)
	s, plain, url := startServer(t), startBare(t), startPostgres(t)("postgres")
	db, err := sql.Open("pgx", url)
	must(t, err)
	defer db.Close()
	eventually(t, "PostgreSQL answers", func() bool { return db.Ping() == nil })

	printed, err := exec.Command("go", "run", "./released/dbb2652d", s.address, plain.address, url).CombinedOutput()
	equal(t, missingModuleWarning.ReplaceAllString(string(printed), ""), "done\n")
	must(t, err)
}
