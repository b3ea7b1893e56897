package nix

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"

	"github.com/landlock-lsm/go-landlock/landlock"
	landlocksys "github.com/landlock-lsm/go-landlock/landlock/syscall"
	"golang.org/x/sys/unix"
)

// confinement is what Nix and its children may access: see landlock(7).
type confinement struct {
	// Readable are files and directories. Missing ones are skipped.
	Readable []string
	// Port is the only TCP port for connections.
	Port uint16
}

// confinementVariable passes a confinement to the supervisor, as JSON.
const confinementVariable = "BLIXARD_NIX_CONFINEMENT"

// hasLandlock reports whether the kernel has a Landlock that lets Nix move files between directories (Linux 5.19).
func hasLandlock() bool {
	version, err := landlocksys.LandlockGetABIVersion()
	return err == nil && version >= 2
}

// confineSupervisor applies the confinement in the environment to this process. The calling thread must be the one that starts Nix.
func confineSupervisor() error {
	encoded := os.Getenv(confinementVariable)
	if encoded == "" {
		return nil
	}
	if !hasLandlock() {
		return errors.New("the inputs of flakes can't be limited without Landlock 2: " +
			"enable it in Linux 5.19 or newer, or use serve --allow-input any")
	}

	var c confinement
	if err := json.Unmarshal([]byte(encoded), &c); err != nil {
		return fmt.Errorf("read %s: %w", confinementVariable, err)
	}

	// Without this capability, /proc/kcore is closed. The call fails for other users than root, who don't have it.
	_ = unix.Prctl(unix.PR_CAPBSET_DROP, unix.CAP_SYS_RAWIO, 0, 0, 0)
	return c.apply()
}

func (c confinement) apply() error {
	const reading = landlocksys.AccessFSReadFile | landlocksys.AccessFSReadDir | landlocksys.AccessFSRefer

	rules := []landlock.Rule{landlock.ConnectTCP(c.Port)}
	for _, path := range c.Readable {
		info, err := os.Stat(path)
		switch {
		case err != nil: // Nix can't open it either
		case info.IsDir():
			rules = append(rules, landlock.PathAccess(reading, path))
		default:
			rules = append(rules, landlock.PathAccess(landlocksys.AccessFSReadFile, path))
		}
	}

	// The caller has checked the version for files, so the best effort concerns only TCP, which requires Linux 6.7.
	forbidden := landlock.Config{HandledAccessFS: reading, HandledAccessNet: landlocksys.AccessNetConnectTCP}
	return forbidden.BestEffort().Restrict(rules...)
}
