package refusals

import (
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// unpredicted has the refusals that no simulated request gets, by the cause.
var unpredicted = map[string]string{
	"the simulator founds each cluster":  "Initialised NotInitialised",
	"the answer is not stored":           "RequestIDReused",
	"the spec itself is invalid":         "ContainerChain ProbeNeedsNetwork",
	"the limit is too high for one seed": "StateFull TooManyTokens TooManyUsers NoFreeRange",
}

// TestEachRefusalIsListed fails for a refusal in package core that depends on the state, and that no operation here has.
func TestEachRefusalIsListed(t *testing.T) {
	listed := readSources(t, "*.go")
	excused := strings.Fields(strings.Join(slices.Collect(maps.Values(unpredicted)), " "))
	refusal := regexp.MustCompile(`(?:refuse|refuseField|refusal|errState|text\.Error)\((.*?)text\.(\w+)`)
	all := refusal.FindAllStringSubmatch(readSources(t, "../../../core/*/*.go"), -1)
	if len(all) < 100 {
		t.Fatalf("found only %d refusals", len(all))
	}
	for _, m := range all {
		isListed := regexp.MustCompile(`text\.` + m[2] + `\b`).MatchString(listed)
		if !isListed && !strings.Contains(m[1], "CODE_INVALID") && !slices.Contains(excused, m[2]) {
			t.Errorf("no operation predicts the refusal %s", m[2])
		}
	}
}

func readSources(t *testing.T, pattern string) string {
	var all strings.Builder
	files, _ := filepath.Glob(pattern)
	for _, file := range files {
		source, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		if !strings.HasSuffix(file, "_test.go") {
			all.Write(source)
		}
	}
	return all.String()
}
