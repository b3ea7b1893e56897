package labtest

import (
	"os"
	"testing"
)

// TestMachines runs the stories in the order that needs the fewest boots.
func TestMachines(t *testing.T) {
	if os.Getenv("BLIXARD_MACHINES") == "" {
		t.Skip("these tests run in scripts/test-machines")
	}
	for _, story := range []struct {
		name string
		run  func(machine)
	}{
		{"install", testInstall},
		{"settings", testSettings},
		{"first-start", testPowerCutAfterFirstStart},
		{"run", testRun},
		{"template", testTemplate},
		{"doctor", testDoctor},
		{"memory-limit", testMemoryLimit},
		{"free-pages", testFreePages},
		{"slow-qemu", testSlowQEMU},
		{"agent", testAgent},
		{"pod", testPod},
		{"restart", testDaemonRestart},
		{"upgrade", testUpgrade},
		{"power-cut", testPowerCut},
		{"reboot", testReboot},
		{"devices", testDevices},
		{"user-down", testDownWithoutSession},
		{"user-cgroups", testUserCgroups},
		{"suspension", testSuspension},
		{"backups", testBackups},
		{"nixos", testNixOS},
		{"overlay", testOverlay},
		{"mixed-wireguard", testMixedWireGuard},
		{"cluster-check", testClusterCheck},
		{"copies", testCopies},
		{"remove", testRemoveAndPurge},
		{"conformance", testConformance},
	} {
		t.Run(story.name, func(t *testing.T) { story.run(bootMachine(t, 1)) })
	}

	// This story has machines of its own.
	t.Run("unattended-join", testUnattendedJoin)
}
