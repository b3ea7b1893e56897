package e2e

import (
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/cmd/blixard/daemon"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// chosenAddresses holds the results of freeAddress, whose listeners may not have started yet.
var chosenAddresses sync.Map

// freeAddress returns an unused loopback address, a different one on each call. The port is outside
// the ephemeral range (32768 to 60999 by default, see ip_local_port_range). The kernel could give an
// ephemeral port to another socket before the node listens, or while it restarts.
func freeAddress() (string, error) {
	var last error
	for range 1000 {
		address := fmt.Sprintf("127.0.0.1:%d", 10_000+rand.IntN(10_000))
		if _, taken := chosenAddresses.LoadOrStore(address, true); taken {
			continue
		}
		l, err := net.Listen("tcp", address)
		if err == nil {
			l.Close()
			return address, nil
		}
		last = err
	}
	return "", fmt.Errorf("no free port from 10000 to 19999 on loopback: %w", last)
}

func fileExists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}

// runBase returns the parent of run directories: a short path, in memory if possible.
func runBase() string {
	if unix.Access("/dev/shm", unix.W_OK) == nil {
		return "/dev/shm"
	}
	return "/tmp"
}

func readTail(path string, most int64) string {
	f, err := os.Open(path)
	if err != nil {
		return err.Error()
	}
	defer f.Close()
	if end, err := f.Seek(0, io.SeekEnd); err == nil {
		f.Seek(max(0, end-most), io.SeekStart)
	}
	b, _ := io.ReadAll(io.LimitReader(f, most))
	return strings.TrimSpace(string(b))
}

// camelCase converts PREFIX_ROAD_RUNNER to RoadRunner.
func camelCase(s, prefix string) string {
	s = strings.TrimPrefix(s, prefix)
	if s == "UNSPECIFIED" {
		return ""
	}
	var b strings.Builder
	for p := range strings.SplitSeq(s, "_") {
		b.WriteString(p[:1] + strings.ToLower(p[1:]))
	}
	return b.String()
}

// kebabCase converts PREFIX_ROAD_RUNNER to road-runner.
func kebabCase(s, prefix string) string {
	return strings.ReplaceAll(strings.ToLower(strings.TrimPrefix(s, prefix)), "_", "-")
}

func nodeStatus(n *blixardv1.Node) string {
	st := n.GetStatus()
	s := []string{camelCase(st.GetPhase().String(), "NODE_PHASE_")}
	if r := st.GetReason(); r != "" {
		s = append(s, r)
	}
	switch {
	case st.GetDrain().GetDone():
		s = append(s, "Drained")
	case n.GetSpec().GetDrain() != nil:
		s = append(s, "Draining")
	case n.GetSpec().GetCordoned() && st.GetReason() != "Removed":
		s = append(s, "Cordoned")
	}
	return strings.Join(s, ",")
}

func serverText(n *blixardv1.Node) string {
	switch st := n.GetStatus(); {
	case !st.GetServer():
		return "no"
	case st.GetVoter():
		return "voter"
	case st.GetPhase() == blixardv1.NodePhase_NODE_PHASE_LEAVING:
		return "leaving"
	}
	return "no vote"
}

func labelText(m map[string]string) string {
	var s []string
	for _, k := range slices.Sorted(maps.Keys(m)) {
		s = append(s, k+"="+m[k])
	}
	return strings.Join(s, ",")
}

// realNix returns BLIXARD_NIX, the Nix that scripts/nix has unpacked, or "" for the one in PATH.
// Without any, it skips the test.
func realNix(t testing.TB) string {
	t.Helper()
	cache := os.Getenv("BLIXARD_CACHE")
	if cache == "" {
		if dir, err := os.UserCacheDir(); err == nil {
			cache = filepath.Join(dir, "blixard")
		}
	}
	for _, nix := range []string{os.Getenv("BLIXARD_NIX"), filepath.Join(cache, "nix", "bin", "nix")} {
		if nix != "" && daemon.FindParser(nix, nil) != nil {
			return nix
		}
	}
	if daemon.FindParser("", nil) == nil {
		t.Skip("there is no Nix: scripts/nix --setup brings one, where it can")
	}
	return ""
}

const (
	localStateFile = "local.json"
	localLogFile   = "local.log"
	localUnit      = "blixard-local.service"
	detachKeys     = "\x10\x11"
)

type upState struct {
	Nodes []struct {
		PID int
		Run string
	}
}
