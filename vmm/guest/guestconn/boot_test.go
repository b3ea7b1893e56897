package guestconn

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/blixard/blixard/vmm/shim/console"
)

func TestBootReaderFindsOnlyNewCompleteReports(t *testing.T) {
	log := filepath.Join(t.TempDir(), "console.log")
	if err := os.WriteFile(log, []byte("blixard-boot: booted [earlier.service]\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	end, err := console.End(log)
	if err != nil {
		t.Fatal(err)
	}
	w, err := console.Append(log, console.Keep)
	if err != nil {
		t.Fatal(err)
	}
	defer w.Close()
	r := NewBootReader(log, end, []string{"10.1.0.5"})
	for _, c := range []struct{ output, want string }{
		{"", ""},
		{"blixard-boot: boo", ""},
		{"ted [a.service dev-a\\x2db.mount]\r\n", `BOOTED [a.service dev-a\x2db.mount]`},
		{"login: [   12.345678] blixard-boot: failed []\r\n", "FAILED []"},
		{"blixard-boot: booted []\nblixard-boot: booting []\n", "BOOTING []"},
		{"blixard-boot: booted [b a] [172.17.0.1 10.1.0.5]\n", "BOOTED [a b]"},
		{"blixard-boot: booted [] [10.1.0.50]\n", "BOOTED [] without 10.1.0.5"},
		{"blixard-boot: booted [] []\n", "BOOTED [] without 10.1.0.5"},
		{"Dec 24 10:00:00 web unknown: blixard-boot: booted []\n", ""},
		{"blixard-boot: booted [a.ser[    1.000000] eth0: up\nvice]\n", ""},
		{"blixard-boot: booted [\x1b[2J \xff]\n", ""},
		{strings.Repeat("x", 1<<20) + "[1.0] blixard-boot: booted []\n", ""},
		{"blixard-boot: failed [" + strings.Repeat("u ", 100) + "]\n", "FAILED [" + strings.Repeat("u ", maxFailedUnits-1) + "u]"},
		{"blixard-boot: failed [" + strings.Repeat("u", 999) + "]\n", "FAILED [" + strings.Repeat("u", maxUnitName) + "]"},
	} {
		if _, err := w.Write([]byte(c.output)); err != nil {
			t.Fatal(err)
		}
		report, err := r.Next(t.Context())
		got := ""
		if report != nil {
			got = fmt.Sprint(strings.TrimPrefix(report.State.String(), "BOOT_STATE_"), " ", report.FailedUnits)
		}
		for _, address := range report.GetMissingAddresses() {
			got += " without " + address
		}
		if got != c.want || err != nil {
			t.Errorf("after %.80q: %q, want %q (%v)", c.output, got, c.want, err)
		}
	}
}
