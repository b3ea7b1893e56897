package marks_test

import (
	"flag"
	"io/fs"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blixard/blixard/sim/marks"
)

var rewrite = flag.Bool("rewrite", false, "write all.txt from the source")

// markCall matches a call up to its last argument, which is the name.
var markCall = regexp.MustCompile(`(?s)\bmark\.Reach(?:If)?\(.*?"([a-z-]+: [^"]+)"\)`)

func marksInSource(t *testing.T) (names []string) {
	t.Helper()
	collect := func(path string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if entry.IsDir() && slices.Contains([]string{"mark", "node_modules"}, entry.Name()) {
			return fs.SkipDir
		}
		if !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go") {
			return nil
		}

		source, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		calls := markCall.FindAllStringSubmatch(string(source), -1)
		if len(calls) != strings.Count(string(source), "mark.Reach") {
			t.Errorf(`%s: the name of a mark must be a literal, such as "copies: a drop is outdated"`, path)
		}
		for _, call := range calls {
			names = append(names, call[1])
		}
		return nil
	}

	for _, top := range []string{"core", "rpc", "vmm"} {
		if err := filepath.WalkDir("../../"+top, collect); err != nil {
			t.Fatal(err)
		}
	}
	slices.Sort(names)
	return names
}

func TestListHasEachMarkOnce(t *testing.T) {
	names := marksInSource(t)
	for i := 1; i < len(names); i++ {
		if names[i] == names[i-1] {
			t.Errorf("two marks have the name %q, so one would hide that the other is cold", names[i])
		}
	}

	if *rewrite {
		if err := os.WriteFile("all.txt", []byte(strings.Join(names, "\n")+"\n"), 0o644); err != nil {
			t.Fatal(err)
		}
		return
	}
	if !slices.Equal(names, marks.All()) {
		t.Error("all.txt is out of date: run 'go test ./sim/marks -rewrite'")
	}
}

func TestCorpusVariesAfterRarestMark(t *testing.T) {
	var corpus marks.Corpus
	wantNext := func(why string, want marks.Run) marks.Run {
		t.Helper()
		got, _ := corpus.Next()
		if !reflect.DeepEqual(got, want) {
			t.Fatalf("%s: got %v, want %v", why, got, want)
		}
		return got
	}

	for seed := range uint64(5) {
		corpus.Add(marks.Run{Seed: seed}, map[string]time.Duration{"common": 100})
	}
	corpus.Add(marks.Run{Seed: 7}, map[string]time.Duration{"common": 100, "rare": 200})
	first := wantNext("the rare mark comes first", marks.Run{Seed: 7, Varied: []time.Duration{201}})

	corpus.Add(first, map[string]time.Duration{"common": 100, "rare": 200, "unseen": 300})
	wantNext("a variation is varied again after its new mark", marks.Run{Seed: 7, Varied: []time.Duration{201, 302}})
	wantNext("an inherited mark keeps its first run", marks.Run{Seed: 7, Varied: []time.Duration{203}})
}
