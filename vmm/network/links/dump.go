package links

import (
	"errors"

	"github.com/vishvananda/netlink"
)

// dumpTries limits how often Dump asks the kernel.
const dumpTries = 20

// Dump returns the result of a netlink dump. The kernel interrupts a dump when its list changes, as with each
// new tap or container, so Dump repeats it.
func Dump[T any](list func() ([]T, error)) (all []T, err error) {
	for range dumpTries {
		all, err = list()
		if !errors.Is(err, netlink.ErrDumpInterrupted) {
			break
		}
	}
	return all, err
}

func allAddresses(family int) ([]netlink.Addr, error) {
	return Dump(func() ([]netlink.Addr, error) { return netlink.AddrList(nil, family) })
}
