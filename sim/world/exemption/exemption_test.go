package exemption

import (
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

const (
	simDir  = "../.."
	docsDir = "../../../docs"
)

func readFile(t *testing.T, path string) string {
	t.Helper()
	content, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return string(content)
}

func TestEachSentenceIsInTheSpecification(t *testing.T) {
	for _, e := range All() {
		if e.Excuses == "" || e.Sentence == "" {
			t.Errorf("%s needs a reason, and a sentence of the specification", e.Name)
		}
		if e.Page == "dev/simulation.md" || e.Page == "dev/torture.md" {
			t.Errorf("%s quotes %s, which describes a test and not Blixard", e.Name, e.Page)
		}

		words := strings.Fields(readFile(t, filepath.Join(docsDir, e.Page)))
		if !strings.Contains(strings.Join(words, " "), e.Sentence) {
			t.Errorf("docs/%s lacks the sentence of %s: %s\nQuote its new wording, or delete the exemption with its rule.", e.Page, e.Name, e.Sentence)
		}
	}
}

func TestEachExemptionIsUsed(t *testing.T) {
	useOutsideComment := regexp.MustCompile(`//.*|exemption\.(\w+)`)
	isUsed := map[string]bool{}
	err := filepath.WalkDir(simDir, func(path string, _ fs.DirEntry, err error) error {
		if err != nil || !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go") {
			return err
		}
		for _, match := range useOutsideComment.FindAllStringSubmatch(readFile(t, path), -1) {
			isUsed[match[1]] = true
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}

	for _, e := range All() {
		if !isUsed[e.Name] {
			t.Errorf("no checker uses exemption.%s, or two exemptions have that name", e.Name)
		}
		delete(isUsed, e.Name)
	}
}
