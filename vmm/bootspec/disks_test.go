package bootspec

import (
	"slices"
	"testing"

	"google.golang.org/protobuf/encoding/prototext"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func TestFlakeHasADirectoryOnlyForOtherThingsThanPlainImages(t *testing.T) {
	const image = `volumes {image: "a.img" size_bytes: 0x100000} `
	for _, c := range []struct {
		name, flake string
		want        []OwnDisk
	}{
		{"a package", ``, []OwnDisk{directoryDisk(0)}},
		{"no storage", `config {}`, nil},
		{"an image", `config {` + image + `disk_bytes: 0x100000}`, []OwnDisk{rawDisk("a.img", 1)}},
		{"also a qcow2 image", `config {` + image + `disk_bytes: 0x300000}`, []OwnDisk{rawDisk("a.img", 1), directoryDisk(2)}},
		{"an image in a subdirectory", `config {volumes {image: "x/a.img" size_bytes: 0x100000}}`, []OwnDisk{directoryDisk(0)}},
		{"a relative share", `config {other_storage: "mail"}`, []OwnDisk{directoryDisk(0)}},
		{"things of the host", `config {other_storage: ["/srv", "0000:66:00.0"] pci_devices: "0000:66:00.0"}`, nil},
	} {
		t.Run(c.name, func(t *testing.T) {
			spec := &blixardv1.VMSpec{}
			if err := prototext.Unmarshal([]byte("flake {"+c.flake+"}"), spec); err != nil {
				t.Fatal(err)
			}
			if got := OwnDisks(spec); !slices.Equal(got, c.want) {
				t.Errorf("got %v, want %v", got, c.want)
			}
		})
	}
}
