package main

import (
	"strings"
	"testing"

	"github.com/blixard/blixard/cmd/blixard/daemon"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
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
		_, err := c.loadConfig(&Globals{})
		if want == "" && err != nil || want != "" && (err == nil || !strings.Contains(err.Error(), want)) {
			t.Errorf("--device %s: %v", flag, err)
		}
	}
}

func TestDeviceFlagSetsRequests(t *testing.T) {
	s := &logv1.VMSpec{}
	if err := (&SpecFlags{Device: []string{"gpu=2", "nic"}}).applyDevices(s); err != nil || len(s.Devices) != 2 || s.Devices[0].Count != 2 || s.Devices[1].Kind != "nic" {
		t.Fatal(s, err)
	}
	if err := (&SpecFlags{}).applyDevices(s); err != nil || len(s.Devices) != 2 {
		t.Error("no flag changes something")
	}
	if err := (&SpecFlags{Device: []string{"gpu=0"}}).applyDevices(s); err == nil {
		t.Error("gpu=0 is fine")
	}
	if err := (&SpecFlags{Device: []string{"none"}}).applyDevices(s); err != nil || s.Devices != nil {
		t.Error(s.Devices, err)
	}
}
