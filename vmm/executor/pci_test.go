package executor

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// Passthrough requires vfio-pci and a separate IOMMU group. Each rejected device has a reason.
func TestUsableDevicesRequireVFIO(t *testing.T) {
	root := t.TempDir()
	b := pciBus{filepath.Join(root, "devices"), filepath.Join(root, "vfio")}
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	must(os.MkdirAll(b.vfioFiles, 0o755))
	add := func(address, driver, group string, file bool) {
		dir := filepath.Join(b.devices, address)
		must(os.MkdirAll(dir, 0o755))
		if driver != "" {
			must(os.Symlink("../../../bus/pci/drivers/"+driver, filepath.Join(dir, "driver")))
		}
		if group != "" {
			must(os.Symlink("../../../kernel/iommu_groups/"+group, filepath.Join(dir, "iommu_group")))
		}
		if file {
			must(os.WriteFile(filepath.Join(b.vfioFiles, group), nil, 0o600))
		}
	}
	add("0000:01:00.0", "vfio-pci", "7", true)
	add("0000:01:00.1", "vfio-pci", "7", true)
	add("0000:02:00.0", "nvidia", "8", true)
	add("0000:03:00.0", "", "9", true)
	add("0000:04:00.0", "vfio-pci", "", false)
	add("0000:05:00.0", "vfio-pci", "11", false)
	add("0000:07:00.0", "vfio-pci", "13", true)
	var list []*logv1.Device
	for _, a := range []string{"0000:07:00.0", "0000:06:00.0", "0000:05:00.0", "0000:04:00.0", "0000:03:00.0", "0000:02:00.0", "0000:01:00.1", "0000:01:00.0"} {
		list = append(list, &logv1.Device{Kind: "gpu", Address: a})
	}
	why := map[string]string{}
	var usable []string
	for _, d := range b.UsableDevices(list, func(d *logv1.Device, err error) { why[d.Address] = err.Error() }) {
		usable = append(usable, d.Address)
	}
	if want := []string{"0000:01:00.0", "0000:07:00.0"}; !slices.Equal(usable, want) {
		t.Errorf("able: %v, want %v", usable, want)
	}
	for address, want := range map[string]string{
		"0000:01:00.1": "in the same IOMMU group (7) as 0000:01:00.0", "0000:02:00.0": "the device uses nvidia instead", "0000:03:00.0": "the device uses no driver instead",
		"0000:04:00.0": "not in an IOMMU group", "0000:05:00.0": "allow the user of the daemon to open it", "0000:06:00.0": "does not exist",
	} {
		if !strings.Contains(why[address], want) {
			t.Errorf("%s: %q does not say %q", address, why[address], want)
		}
	}
}

func TestOnlyConfiguredDevicesArePassedThrough(t *testing.T) {
	owned := []*logv1.Device{{Kind: "gpu", Address: "0000:01:00.0"}, {Kind: "nic", Address: "0000:02:00.0"}}
	a := &logv1.Assignment{Devices: owned}
	list, err := deviceAddresses(owned, a)
	if err != nil || !slices.Equal(list, []string{"0000:01:00.0", "0000:02:00.0"}) {
		t.Fatal(list, err)
	}
	// A host passes through only configured devices, regardless of the assignment.
	if _, err := deviceAddresses(owned[:1], a); err == nil || !strings.Contains(err.Error(), "does not pass the device") {
		t.Error(err)
	}
	if _, err := deviceAddresses(owned, &logv1.Assignment{Devices: []*logv1.Device{{Address: "0000:01:00.0,x"}}}); err == nil {
		t.Error("a strange address was taken")
	}
}
