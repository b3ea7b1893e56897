package boot

import (
	"strings"
	"testing"
)

// The syntax is tested with all parameters, in package testparams.
func TestParseRejectsParametersOfTestGuest(t *testing.T) {
	p, err := Parse(`quiet blixard.name="a b" blixard.behave=panic blixard.attempt=3`)
	if p != (Params{Name: "a b", Attempt: 3}) || err == nil || !strings.Contains(err.Error(), "blixard.behave=panic: no such parameter") {
		t.Errorf("%+v, %v", p, err)
	}
}
