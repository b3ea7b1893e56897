package nix

import "regexp"

// AgentImage is the disk with the guest agent, in the VM's directory.
const AgentImage = ".agent.img"

// HostKeyImage is the disk with the SSH host key, in the VM's directory.
const HostKeyImage = ".host-key.img"

// NeedsHostKey reports whether a runner uses HostKeyImage.
func NeedsHostKey(runner string) bool { return scriptContains(runner, HostKeyImage) }

// StartsAgent reports whether the guest of a runner starts the program on AgentImage. The module
// core/agent.nix then puts a comment into the script.
func StartsAgent(runner string) bool {
	hypervisor, _ := Hypervisor(runner)
	if hypervisor == "qemu" && !TakesArgs(runner) {
		return false
	}
	return scriptContains(runner, "The host attaches "+AgentImage)
}

// UsesPCI reports whether the virtio devices of a QEMU runner are PCI devices. An added disk must be on
// the same bus, or the guest could find it before the runner's own disks.
func UsesPCI(runner string) bool { return scriptContains(runner, "virtio-rng-pci") }

// BridgeHelper is the program with which QEMU creates the interfaces of the type "bridge".
const BridgeHelper = "/run/wrappers/bin/qemu-bridge-helper"

// UsesBridgeHelper reports whether a runner needs BridgeHelper.
func UsesBridgeHelper(runner string) bool { return scriptContains(runner, "helper="+BridgeHelper) }

var apiSocket = regexp.MustCompile(`(?:--api-sock(?:et)?'? '?(?:path=)?|-qmp'? '?unix:)([^'\s,]+)`)

// FindAPISocket returns the position in a script of the path of the hypervisor's socket (microvm.socket). The range is
// empty if the script does not show one.
func FindAPISocket(script string) (start, end int) {
	// A command of preStart may have the same option.
	offset := 0
	if command := findLastCommand(script); command != nil {
		offset = command[0]
	}

	if m := apiSocket.FindStringSubmatchIndex(script[offset:]); m != nil {
		return offset + m[2], offset + m[3]
	}
	return 0, 0
}

// ReportsBoot reports whether the guest of a runner reports its boot on the console. The module
// core/boot-report.nix then puts a comment into the script.
func ReportsBoot(runner string) bool { return scriptContains(runner, "The guest reports its boot") }
