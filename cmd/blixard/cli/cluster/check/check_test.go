package check

import (
	"fmt"
	"strings"
	"testing"

	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
)

func TestOnlyTerminalGetsRemedyOfCause(t *testing.T) {
	const remedy = "apt install linux-image-cloud-amd64"
	var shown strings.Builder
	k := &checker{terminal: &output.Terminal{Err: &shown}}

	cause := &failure.Failure{What: "the cluster has no kernel", Next: remedy}
	k.note("image", fail("the image can't be pulled").causedBy(cause))

	if !strings.Contains(shown.String(), remedy) {
		t.Errorf("the terminal lacks the remedy:\n%s", &shown)
	}
	if lines := fmt.Sprint(k.report.lines); strings.Contains(lines, remedy) {
		t.Errorf("the report has a sentence of the server: %s", lines)
	}
}
