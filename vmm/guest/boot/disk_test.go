package boot

import (
	"strings"
	"testing"
	"testing/fstest"
)

func TestFindDiskBySerialOrPosition(t *testing.T) {
	block := fstest.MapFS{"vda/serial": {Data: []byte("data\n")}, "vdb/serial": {Data: []byte("root")}, "vdaa/serial": {}}
	for _, c := range []struct{ cmdline, name, want string }{
		{"", "data", "vda"},
		{"", "other", ""},
		{DisksParam([]string{"root", "data"}), "data", "vdb"},
		{DisksParam([]string{"writable-layer"}), "root", ""},
		{DisksParam([]string{"a", "b", "c"}), "c", ""},
		{"blixard.disks=" + strings.Repeat("x,", 26) + "last", "last", "vdaa"},
	} {
		p, err := Parse(c.cmdline)
		if err != nil {
			t.Fatal(err)
		}
		if got, err := p.FindDisk(block, c.name); got != c.want || (err == nil) != (c.want != "") {
			t.Errorf("%s with %q: got %q (%v), want %q", c.name, c.cmdline, got, err, c.want)
		}
	}
}
