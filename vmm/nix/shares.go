package nix

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"github.com/blixard/blixard/nixflake"
)

// Share is a directory that a runner shares with its guest.
type Share struct {
	Tag string
	// Source is absolute, or relative to the VM's directory.
	Source string
	// Socket is that of virtiofsd, or "" for a 9p share.
	Socket string
	// OnHost is set if Source is outside of the VM's directory and the Nix store.
	OnHost bool
}

// ninePShare matches the QEMU options of a 9p share, and captures its source and its tag.
var ninePShare = regexp.MustCompile(`local,id=fs\d+,path=([^,]+),.*?mount_tag=([^' ]+)`)

// Shares returns the shares of a runner. The error wraps ErrShape if the runner describes them wrongly.
func Shares(runner string) (list []Share, err error) {
	store := filepath.Dir(runner)
	add := func(tag, source, socket string) {
		list = append(list, Share{
			Tag:    tag,
			Source: filepath.Clean(source),
			Socket: socket,
			OnHost: nixflake.IsHostPath(source, store),
		})
	}

	// Each virtiofs share has a directory of facts.
	tags, err := os.ReadDir(filepath.Join(runner, "share", "microvm", "virtiofs"))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	for _, tag := range tags {
		source, err := virtiofsFact(runner, tag.Name(), "source")
		if err != nil {
			return nil, err
		}
		socket, err := virtiofsFact(runner, tag.Name(), "socket")
		if err != nil {
			return nil, err
		}
		add(tag.Name(), source, socket)
	}

	// Only the script shows the 9p shares.
	script, err := readScript(runner)
	if err != nil {
		return nil, err
	}
	for _, match := range ninePShare.FindAllStringSubmatch(string(script), -1) {
		source := match[1]
		tag := match[2]
		add(tag, source, "")
	}
	return list, nil
}

// virtiofsFact returns a Fact about a share, or "" if it is missing.
func virtiofsFact(runner, tag, name string) (string, error) {
	value, err := Fact(runner, "virtiofs", tag, name)
	if errors.Is(err, fs.ErrNotExist) {
		return "", nil
	}
	return value, err
}

// maxHostShares limits the result of hostShares, because the replicated state stores it.
const maxHostShares = 64

// hostShares returns the directories of its host that a runner shares, or the root if there are too many.
func hostShares(runner string) (paths []string) {
	shares, _ := Shares(runner)
	for _, share := range shares {
		if share.OnHost {
			paths = append(paths, strings.ToValidUTF8(share.Source, "?"))
		}
	}
	if len(paths) > maxHostShares {
		return []string{"/"}
	}
	return paths
}

var (
	supervisorScript  = regexp.MustCompile(`^#!.*\s+exec \S+/supervisord --configuration (\S+)( "\$@")?\s*$`)
	supervisedProgram = regexp.MustCompile(`(?m)^\[program:.*\]\n(?:[^\[].*\n)*?command=(.*)`)
)

// ShareServers returns the programs that serve the virtiofs shares of a runner.
//
// The script virtiofsd-run of microvm.nix starts them under supervisord, which sends their errors to
// syslog and outlives their failure. So the result lists the supervised programs, unless a flake has changed the script.
func ShareServers(runner string) []string {
	path := filepath.Join(runner, "bin", "virtiofsd-run")
	script, _ := readSmallFile(path, 0) // without its servers, the hypervisor fails to start
	if script == nil {
		return nil
	}

	if programs := supervisedPrograms(script, filepath.Dir(runner)); len(programs) > 0 {
		return programs
	}
	return []string{path}
}

// supervisedPrograms returns the programs of a script that only runs supervisord, with a configuration in the store.
func supervisedPrograms(script []byte, store string) (programs []string) {
	call := supervisorScript.FindSubmatch(script)
	if call == nil {
		return nil
	}
	configPath := string(call[1])
	if nixflake.IsHostPath(configPath, store) {
		return nil
	}

	config, _ := readSmallFile(configPath, 0) // without programs, the script itself runs
	for _, match := range supervisedProgram.FindAllSubmatch(config, -1) {
		programs = append(programs, string(match[1]))
	}
	return programs
}
