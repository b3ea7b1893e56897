package daemon

import (
	"log/slog"
	"strings"
	"testing"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/vmm/shim"
)

func TestLogSuspensions(t *testing.T) {
	suspended := []core.InstanceSuspension{{UID: "1-1", Name: "db", Suspension: shim.Suspension{Since: 5}}}
	continued := []core.InstanceSuspension{{UID: "1-1", Name: "db", Suspension: shim.Suspension{Count: 1, Last: 2e9}}}
	for _, test := range []struct {
		name          string
		before, after []core.InstanceSuspension
		want          string
	}{
		{"a VM is frozen", nil, suspended, "a VM is suspended"},
		{"it stays frozen", suspended, suspended, ""},
		{"it continues", suspended, continued, `continues" vm=db uid=1-1 suspended=2s`},
		{"it is killed instead", suspended, nil, "has ended without continuing"},
		{"it ends later", continued, nil, ""},
		{"a new daemon adopts it", nil, continued, ""},
	} {
		var log strings.Builder
		logSuspensions(slog.New(slog.NewTextHandler(&log, nil)), test.before, test.after)
		if got := log.String(); !strings.Contains(got, test.want) || (got == "") != (test.want == "") {
			t.Errorf("%s: the log has %q, want %q", test.name, got, test.want)
		}
	}
}
