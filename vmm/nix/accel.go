package nix

import "regexp"

var (
	kvmOption    = regexp.MustCompile(`[ ']-enable-kvm\b|-cpu'? '?host\b`)
	appendOption = regexp.MustCompile(`-append'? '([^']*)'`)
)

// AsksForKVM reports whether the QEMU of a runner fails without KVM, unless later arguments override
// its own. microvm.nix builds such a runner if microvm.cpu is not set.
func AsksForKVM(runner string) bool { return kvmOption.MatchString(Script(runner)) }

// TriesKVM reports whether the QEMU of a runner opens /dev/kvm, unless later arguments override its own.
func TriesKVM(runner string) bool { return AsksForKVM(runner) || scriptContains(runner, "accel=kvm") }

// NeedsKVM reports whether a runner asks for KVM, and accepts no arguments that would make it emulate.
func NeedsKVM(runner string) bool { return AsksForKVM(runner) && !TakesArgs(runner) }

// KernelArgs returns the kernel command line of a QEMU runner, or "" if its script computes it.
func KernelArgs(runner string) string {
	all := appendOption.FindAllStringSubmatch(Script(runner), -1)
	if len(all) == 0 {
		return ""
	}
	return all[len(all)-1][1] // QEMU uses the last one
}
