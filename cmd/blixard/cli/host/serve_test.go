package host

import (
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/daemon"
	"github.com/blixard/blixard/cmd/blixard/local"
)

// Devices come from the file and the flags, and must be unique PCI addresses.
func TestConfigValidatesDevices(t *testing.T) {
	cfg := &daemon.Config{}
	if err := daemon.ParseConfig([]byte("[devices]\ngpu = [\"0000:65:00.0\", \"0000:B3:00.0\"]\nnic = [\"0000:01:00.0\"]\n"), cfg); err != nil {
		t.Fatal(err)
	}
	list, err := cfg.PCIDevices()
	if err != nil || len(list) != 3 || list[1].Kind != "gpu" || list[1].Address != "0000:b3:00.0" {
		t.Fatal(list, err)
	}
	for flag, want := range map[string]string{
		"gpu=0000:65:00.0": "", "nic=0000:65:00.0": "already listed as gpu", "gpu": "not the address of a PCI device",
		"GPU=0000:65:00.0": "GPU", "gpu=0000:65:00.0,x": "not the address of a PCI device", "gpu=../../x": "not the address",
	} {
		c := &ServeCmd{Name: "n1", DataDir: t.TempDir(), Device: []string{"gpu=0000:65:00.0", flag}}
		_, err := c.loadConfig(&cmdclient.Flags{})
		if (want == "" && err != nil) || (want != "" && (err == nil || !strings.Contains(err.Error(), want))) {
			t.Errorf("--device %s: %v", flag, err)
		}
	}
}

func TestAllowPathRequiresAbsolutePaths(t *testing.T) {
	c := &ServeCmd{Name: "n1", DataDir: t.TempDir(), AllowPath: []string{"/srv", "/data", "/srv"}}
	if cfg, err := c.loadConfig(&cmdclient.Flags{}); err != nil || !slices.Equal(cfg.AllowPaths, []string{"/srv", "/data"}) {
		t.Error(cfg, err)
	}
	c.AllowPath = []string{"srv"}
	if _, err := c.loadConfig(&cmdclient.Flags{}); err == nil || !strings.Contains(err.Error(), "--allow-path") {
		t.Error(err)
	}
}

func TestLocalNodeInheritsSettingsOfServe(t *testing.T) {
	withheld := []string{"", "BLIXARD_MOVED", "BLIXARD_MOVED_SERVERS", "BLIXARD_INIT", "BLIXARD_DATA_DIR", "BLIXARD_RUN_DIR"}
	var want []string
	for field := range reflect.TypeFor[ServeCmd]().Fields() {
		if name := field.Tag.Get("env"); !slices.Contains(withheld, name) {
			want = append(want, name)
		}
	}
	got := slices.DeleteFunc(slices.Clone(local.InheritedVariables), func(name string) bool { return !strings.HasPrefix(name, "BLIXARD_") })
	slices.Sort(want)
	if !slices.Equal(got, want) {
		t.Errorf("local.InheritedVariables has %v, want %v", got, want)
	}
}
