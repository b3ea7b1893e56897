package apierr

import "testing"

func TestBehindSurvivesThePublicAPI(t *testing.T) {
	if err := Public(Wire(Behind("too old", "upgrade"))); !IsBehind(err) {
		t.Errorf("%v has lost its mark", err)
	}
	if err := Public(Wire(FailedPrecondition("too old", "upgrade"))); IsBehind(err) {
		t.Errorf("%v is another refusal with the same text", err)
	}
}
