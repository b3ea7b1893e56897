package e2e

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/blixard/blixard/cmd/blixard/e2e/manual"
)

// scripts/test-slow reads the names of tests, cases and pages from their files, and must find the same as this program.
func TestShardsHaveEachItemOnce(t *testing.T) {
	t.Parallel()
	listed := map[string]int{}
	for _, shard := range []string{"1/2", "2/2"} {
		for line := range strings.Lines(mustRunInRoot(t, "scripts/test-slow", "--shard", shard, "--list")) {
			listed[strings.TrimSpace(line)]++
		}
	}

	var want []string
	divided := []string{"TestManual", "TestDockerCases", "TestDockerGivesRecordedAnswers", "TestComposeCases", "TestComposeGivesRecordedAnswers"}
	for name := range strings.FieldsSeq(mustRunInRoot(t, orPanic(os.Executable()), "-test.list", "^(Test|Fuzz|Example)")) {
		if strings.HasPrefix(name, "TestDefaultLeases") {
			want = append(want, "leases "+name)
		} else if !slices.Contains(divided, name) {
			want = append(want, "e2e "+name)
		}
	}
	for _, with := range []comparison{withDocker, withCompose} {
		_, cases := with.readCaseFiles(t)
		for _, c := range cases {
			want = append(want, filepath.Base(with.dir)+" "+c.name)
		}
	}
	for _, path := range manual.Pages("../../../docs") {
		want = append(want, "manual "+strings.TrimSuffix(filepath.Base(path), ".md"))
	}

	for _, item := range want {
		if listed[item] != 1 {
			t.Errorf("the shards have %q %d times, want once", item, listed[item])
		}
	}
}
