// Package docs_test checks how the project writes: in comments, in texts that the program
// prints, and in Markdown.
package docs_test

import (
	"bufio"
	"bytes"
	"flag"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
)

var (
	rewrite = flag.Bool("rewrite", false, "record the present number of alerts")
	show    = flag.String("show", "", "print the alerts of this directory, as core/cluster or docs")
)

// rules are symptoms of sentences that have to be read twice. A rule that flags a good
// sentence is wrong: change the rule, not the sentence.
var rules = []struct {
	advice  string
	pattern *regexp.Regexp
	prose   bool // not for comments
}{
	{advice: "write 'is not a ...'", pattern: regexp.MustCompile(`(?i)\b(?:it|he|she|this|that|which|who|[a-z]+s?) (?:is|are|was|were) (?:no [a-z]+|none)\b`)},
	{advice: "name the program, the caller or the process", pattern: regexp.MustCompile(`(?i)\b(?:whoever|whom|who (?:asks|comes|waits|wants|knows)|he|his|him|nobody|somebody)\b`)},
	{advice: "programs return, report, store or reject", pattern: regexp.MustCompile(`(?i)\b(?:host|server|node|daemon|hypervisor|qemu|guest|vm|cluster|state|spec|backup|agent|record|lease|command|policy|file|log|it|they) (?:says?|said|hears?|heard|knows?|wants?|tells?|believes?|promises?|understands?|trusts?)\b`)},
	{advice: "name Blixard, the host or the client", pattern: regexp.MustCompile(`(?i)\b(?:we|us|our|ours)\b`), prose: true},
	{advice: "use continue, again, permanently, except, without, also, takes effect, is paused or release", pattern: regexp.MustCompile(`(?i)\b(?:(?:goes|go|going|went) on|anew|for ever|but for|for want of|likewise|counts? from|stands? still|stood still|lets? go of|comes? to be|plugged into|has met|as things are)\b`)},
}

var (
	exceptions = regexp.MustCompile(`(?i)\b(?:there (?:is|are|was|were) no|(?:goes|go|going|went) on to|(?:is|are|was|were) no (?:longer|more))\b`)
	unclear    = regexp.MustCompile(`^(?:Its?|What|One that|Of|That) `)
	word       = regexp.MustCompile(`[\w/'-]*[A-Za-z][\w/'-]*`)
	protoCode  = regexp.MustCompile(`(?m)^.*?(?://|$)`)
	sentence   = regexp.MustCompile(`[.!?:;]\s+`)
	code       = regexp.MustCompile("`[^`]*`|\\]\\([^)]*\\)")
)

const longestSentence = 25 // words

// alertsIn returns an advice for each symptom in a text.
func alertsIn(text string, comment bool) (advice []string) {
	text = exceptions.ReplaceAllString(code.ReplaceAllString(text, "X"), "X")
	for _, r := range rules {
		if comment && r.prose {
			continue
		}
		for _, found := range r.pattern.FindAllString(text, -1) {
			advice = append(advice, fmt.Sprintf("%q: %s", found, r.advice))
		}
	}
	for _, s := range sentence.Split(text, -1) {
		if n := len(word.FindAllString(s, -1)); n > longestSentence {
			advice = append(advice, fmt.Sprintf("%d words: split the sentence %.40q...", n, s))
		}
		if unclear.MatchString(s) && comment && !strings.HasPrefix(s, "Of returns") { // a function can have this name
			advice = append(advice, fmt.Sprintf("start with the subject: %.40q...", s))
		}
	}
	return advice
}

// splitParagraphs returns the text of Markdown or of a comment without code blocks and tables.
func splitParagraphs(text string) (list []string) {
	var lines []string
	end := func() {
		if len(lines) > 0 {
			list = append(list, strings.Join(lines, " "))
		}
		lines = nil
	}
	fenced := false
	for line := range strings.Lines(text) {
		line = strings.TrimRight(line, "\n")
		trimmed := strings.TrimSpace(line)
		if strings.HasPrefix(trimmed, "```") {
			fenced = !fenced
		}
		switch {
		case fenced || trimmed == "" || strings.HasPrefix(trimmed, "```") || strings.HasPrefix(line, "\t") || strings.HasPrefix(line, "    "), strings.HasPrefix(trimmed, "#"):
			end()
		case strings.HasPrefix(trimmed, "|"), strings.HasPrefix(trimmed, "- "), strings.HasPrefix(trimmed, "* "):
			end()
			lines = append(lines, strings.Trim(trimmed, "|-* "))
		default:
			lines = append(lines, trimmed)
		}
	}
	end()
	return list
}

// goTexts calls f with each comment and each text that the program may print.
func goTexts(t *testing.T, path string, f func(line int, text string, comment bool)) {
	fset := token.NewFileSet()
	file, err := parser.ParseFile(fset, path, nil, parser.ParseComments|parser.SkipObjectResolution)
	if err != nil {
		t.Fatal(err)
	}
	if ast.IsGenerated(file) {
		return
	}
	for _, c := range file.Comments {
		for _, p := range splitParagraphs(c.Text()) {
			f(fset.Position(c.Pos()).Line, p, true)
		}
	}
	if strings.HasSuffix(path, "_test.go") {
		return
	}
	tags := map[*ast.BasicLit]bool{}
	ast.Inspect(file, func(n ast.Node) bool {
		switch n := n.(type) {
		case *ast.ImportSpec:
			return false
		case *ast.Field:
			if n.Tag == nil {
				break
			}
			tags[n.Tag] = true
			tag, _ := strconv.Unquote(n.Tag.Value)
			if help := reflect.StructTag(tag).Get("help"); help != "" {
				f(fset.Position(n.Pos()).Line, help, false)
			}
		case *ast.BasicLit:
			text, err := strconv.Unquote(n.Value)
			if n.Kind == token.STRING && !tags[n] && err == nil && strings.Count(text, " ") >= 2 {
				f(fset.Position(n.Pos()).Line, text, false)
			}
		}
		return true
	})
}

// TestProse counts alerts per directory. The recorded numbers may only fall: 'go test ./docs
// -rewrite' records lower ones, and -show DIR prints the alerts.
func TestProse(t *testing.T) {
	out, err := exec.Command("git", "-C", "..", "ls-files", "-z", "*.go", "*.md", "proto/blixard/v1/*.proto").Output()
	if err != nil {
		t.Skip("not a git checkout:", err)
	}
	count := map[string]int{}
	for name := range strings.SplitSeq(strings.TrimRight(string(out), "\x00"), "\x00") {
		path, dir := filepath.Join("..", name), filepath.Dir(name)
		report := func(line int, text string, comment bool) {
			for _, a := range alertsIn(text, comment) {
				if count[dir]++; dir == *show {
					t.Logf("%s:%d: %s", name, line, a)
				}
			}
		}
		if strings.HasSuffix(name, ".go") {
			if _, err := os.Stat(path); err == nil {
				goTexts(t, path, report)
			}
			continue
		}
		text, err := os.ReadFile(path)
		if err != nil {
			continue // deleted, and not committed yet
		}
		if strings.HasSuffix(name, ".proto") {
			text = protoCode.ReplaceAll(text, nil)
		}
		for _, p := range splitParagraphs(string(text)) {
			report(1, p, false)
		}
	}
	checkRecord(t, "testdata/prose.txt", count)
}

// checkRecord compares counts with the recorded ones.
func checkRecord(t *testing.T, path string, count map[string]int) {
	if *rewrite {
		var out bytes.Buffer
		for _, dir := range slices.Sorted(maps.Keys(count)) {
			fmt.Fprintf(&out, "%s %d\n", dir, count[dir])
		}
		if err := os.WriteFile(path, out.Bytes(), 0o644); err != nil {
			t.Fatal(err)
		}
		return
	}
	file, err := os.Open(path)
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	recorded := map[string]int{}
	for s := bufio.NewScanner(file); s.Scan(); {
		var dir string
		var n int
		if _, err := fmt.Sscan(s.Text(), &dir, &n); err != nil {
			t.Fatalf("%s: %q: %v", path, s.Text(), err)
		}
		recorded[dir] = n
	}
	for _, dir := range slices.Sorted(maps.Keys(count)) {
		if count[dir] > recorded[dir] {
			t.Errorf("%s has %d alerts, %d were recorded: 'go test ./docs -run Prose -v -show %s' lists them", dir, count[dir], recorded[dir], dir)
		}
	}
}

func TestAlerts(t *testing.T) {
	for _, c := range []struct {
		text    string
		comment bool
		alerts  int
	}{
		{"The VM runs on the host n1. There is no other host.", false, 0},
		{"The host is no longer suspect.", false, 0},
		{"this node is no host", false, 1},
		{"VMs go on, and whoever asks is told anew", false, 3},
		{"our own certificate", false, 1},
		{"we copy it, because the caller may change it", true, 0},
		{"It is 0 where the guest reports nothing.", true, 1},
		{strings.Repeat("word ", 26), false, 1},
		{"Use `go on` here.", false, 0},
	} {
		if got := alertsIn(c.text, c.comment); len(got) != c.alerts {
			t.Errorf("%q has %d alerts %q, want %d", c.text, len(got), got, c.alerts)
		}
	}
}
