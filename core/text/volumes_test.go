package text

import (
	"strings"
	"testing"
)

func TestSentencesNameOwnDisksByTheirVM(t *testing.T) {
	for _, c := range []struct{ name, stored, want string }{
		{"a disk", "db.root.1-173", "db/root"},
		{"an image of a flake", "db.var.img.1-173", "db/var.img"},
		{"a VM with dots", "example.org.writable-layer.2-9", "example.org/writable-layer"},
		{"a list", "data, a.root.1-2, b.root.1-3 and 4 more", "data, a/root, b/root and 4 more"},
		{"an ambiguous name", "a.b.c.1-2", "a.b.c.1-2"},
		{"a replaced disk is not the present one", "db.root.replaced-1-9.1-2", "db.root.replaced-1-9.1-2"},
		{"a version", "6.1.0-18", "6.1.0-18"},
		{"a path", "/srv/db.root.1-173", "/srv/db.root.1-173"},
	} {
		if got := Sentence(VolumeNamed.With(c.stored)); got != "volume "+c.want {
			t.Errorf("%s: got %q, want %q", c.name, got, c.want)
		}
	}
}

func TestQuotedInputStaysAsTyped(t *testing.T) {
	if got := Invalid("name", NameReserved, "db.root.1-173").Message; !strings.Contains(got, "db.root.1-173") {
		t.Error(got)
	}
}
