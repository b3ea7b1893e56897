package runner

import (
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/blixard/blixard/vmm/shim/vmdir"
)

// layout computes the paths that the package doc describes.
type layout struct{ run, state string }

func newLayout(c *Config) layout {
	return layout{filepath.Join(c.RunRoot, shortHash(12, c.ClusterID, c.HostID)), c.StateDir}
}

// shortHash returns the first hex digits of a hash of words. Socket paths are limited to 107 bytes.
func shortHash(digits int, words ...string) string {
	h := sha256.New()
	for _, w := range words {
		fmt.Fprintf(h, "%d:%s", len(w), w)
	}
	return hex.EncodeToString(h.Sum(nil))[:digits]
}

func (l layout) runsDir() string         { return filepath.Join(l.run, "v") }
func (l layout) runOf(uid string) string { return filepath.Join(l.runsDir(), shortHash(16, uid)) }
func (l layout) leasesDir() string       { return filepath.Join(l.run, "leases") }
func (l layout) statesDir() string       { return filepath.Join(l.state, "vms") }
func (l layout) trashDir() string        { return filepath.Join(l.state, "trash") }

// leftDir returns the directory of left-behind disks: see left.go.
func (l layout) leftDir() string { return filepath.Join(l.state, "left") }

func (l layout) stateOf(uid string) string      { return filepath.Join(l.statesDir(), uid) }
func (l layout) consolePath(uid string) string  { return filepath.Join(l.stateOf(uid), "console.log") }
func (l layout) buildLogPath(uid string) string { return filepath.Join(l.stateOf(uid), buildLogFile) }

// Sockets and files in a VM's run directory, besides those of package vmdir. No name may be longer
// than that of the shim's socket.
const (
	qmpSocket     = "qmp"
	consoleSocket = "con"
	agentSocket   = "agent"
	// Live migration uses these sockets, and out.d0, out.d1 and so on for outgoing disks.
	outgoingSocket = "out"
	incomingSocket = "in"
	diskSocket     = "disks"
	qemuLog        = "qemu.log"
	qemuConfig     = "qemu.cfg"
)

const buildLogFile = "build.log"

var errUID = errors.New("not the uid of a VM")

// checkUID rejects a uid that is not safe as a file name.
func checkUID(uid string) error {
	ok := len(uid) > 0 && len(uid) <= 128 && uid[0] != '.' && uid[0] != '-'
	for _, c := range []byte(uid) {
		ok = ok && (c >= 'a' && c <= 'z' || c >= 'A' && c <= 'Z' || c >= '0' && c <= '9' || strings.IndexByte("-_.", c) >= 0)
	}
	if !ok {
		return fmt.Errorf("%w: %.80q", errUID, uid)
	}
	return nil
}

// createDirs creates the host's directories and empties the trash. Run directories and leases from
// an earlier boot are removed.
func (l layout) createDirs(boot string) error {
	if _, err := vmdir.SocketPath(l.runOf("")); err != nil {
		return err
	}
	bootFile := filepath.Join(l.run, "boot")
	if last, err := vmdir.ReadFile(bootFile, 100); err == nil && string(last) != boot {
		if err := errors.Join(os.RemoveAll(l.runsDir()), os.RemoveAll(l.leasesDir())); err != nil {
			return fmt.Errorf("remove the files of the last boot: %w", err)
		}
	}
	if err := os.WriteFile(bootFile, []byte(boot), 0o600); err != nil {
		return err
	}
	if err := os.RemoveAll(l.trashDir()); err != nil {
		return fmt.Errorf("empty the trash: %w", err)
	}
	for _, d := range []string{l.runsDir(), l.leasesDir(), l.statesDir(), l.trashDir(), l.leftDir(), l.snapshotsDir()} {
		if err := os.MkdirAll(d, 0o700); err != nil {
			return err
		}
	}
	return nil
}
