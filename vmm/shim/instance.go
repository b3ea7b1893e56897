package shim

import (
	"errors"
	"fmt"
	"strings"
)

// Instance names one running process of a VM. Two processes of one VM never have the
// same Instance, and at most one of them lives.
type Instance struct {
	UID string `json:"uid"` // the VM's; never its name, which can be reused
	// The incarnation: the cluster's generation and the index of the log entry
	// that placed the VM here.
	Generation uint64 `json:"generation"`
	Index      uint64 `json:"index"`
	Attempt    uint32 `json:"attempt"` // of this host, within the incarnation
}

func (i Instance) String() string {
	return fmt.Sprintf("%s@%d.%d#%d", i.UID, i.Generation, i.Index, i.Attempt)
}

// Host identifies a machine in one boot and one epoch of its membership. The replicated state
// assigns each epoch to one boot id. A lease page belongs to exactly one Host.
type Host struct {
	ID         string `json:"id"`
	Generation uint64 `json:"generation"`
	Boot       string `json:"boot"` // the kernel's boot id, a lower-case UUID
	Epoch      uint64 `json:"epoch"`
}

const maxHostID = 63 // limited by the layout of the page

func (h Host) validate() error {
	if h.ID == "" || len(h.ID) > maxHostID || strings.ContainsRune(h.ID, 0) {
		return fmt.Errorf("host id must have 1 to %d bytes and no NUL", maxHostID)
	}
	_, err := parseBoot(h.Boot)
	return err
}

// covers reports whether a page of pageHost may apply to VMs of h. The machine and boot must be
// the same, and the epoch must not be older.
func (h Host) covers(pageHost Host) bool {
	if pageHost.ID != h.ID || pageHost.Boot != h.Boot {
		return false
	}
	if pageHost.Generation != h.Generation {
		return pageHost.Generation > h.Generation
	}
	return pageHost.Epoch >= h.Epoch
}

var errBoot = errors.New("boot id must be a lower-case UUID")

// uuidShape has an x for each hexadecimal digit of a UUID.
const uuidShape = "xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx"

func parseBoot(text string) (id [16]byte, err error) {
	if len(text) != len(uuidShape) {
		return id, errBoot
	}

	digits := 0
	for i := range len(text) {
		if uuidShape[i] == '-' {
			if text[i] != '-' {
				return id, errBoot
			}
			continue
		}

		digit := strings.IndexByte("0123456789abcdef", text[i])
		if digit < 0 {
			return id, errBoot
		}
		id[digits/2] = id[digits/2]<<4 | byte(digit)
		digits++
	}
	return id, nil
}

func formatBoot(b [16]byte) string {
	return fmt.Sprintf("%x-%x-%x-%x-%x", b[0:4], b[4:6], b[6:8], b[8:10], b[10:16])
}
