package console

import (
	"os"
	"path/filepath"
	"regexp"
	"testing"
)

func TestReadNewestContinuesOnlyWithoutAGap(t *testing.T) {
	const limit = 8
	path := filepath.Join(t.TempDir(), "log")
	stamps := regexp.MustCompile(`\S+Z `)
	position := ""
	for _, step := range []struct {
		name, log, want string
		continues       bool
	}{
		{"the first read", "one\n", "@one\n", false},
		{"nothing new", "one\n", "", true},
		{"a part of a line", "one\ntw", "@tw", true},
		{"its rest", "one\ntwo\n", "o\n", true},
		{"more than the limit", "one\ntwo\nthree\nfour\n", "ee\n@four\n", false},
		{"a truncated log", "new\n", "@new\n", false},
		{"a flood of newlines", "new\n\n\n\n\n\n", "@\n@\n", false},
	} {
		if err := os.WriteFile(path, []byte(step.log), 0o600); err != nil {
			t.Fatal(err)
		}
		newest, err := ReadNewest(path, position, limit)
		if err != nil {
			t.Fatal(err)
		}

		position = newest.Position
		if got := stamps.ReplaceAllString(string(newest.Data), "@"); got != step.want || newest.Continues != step.continues {
			t.Errorf("%s: got %q, continues: %t", step.name, got, newest.Continues)
		}
	}
}
