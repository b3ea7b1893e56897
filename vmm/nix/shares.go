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

var ninePShare = regexp.MustCompile(`local,id=fs\d+,path=([^,]+),.*?mount_tag=([^' ]+)`)

// Shares returns the shares of a runner. The error wraps ErrShape if the runner describes them wrongly.
func Shares(runner string) (list []Share, err error) {
	add := func(tag, source, socket string) {
		list = append(list, Share{Tag: tag, Source: filepath.Clean(source), Socket: socket, OnHost: nixflake.IsHostPath(source, filepath.Dir(runner))})
	}
	tags, _ := os.ReadDir(filepath.Join(runner, "share", "microvm", "virtiofs"))
	for _, tag := range tags {
		source, sourceErr := Fact(runner, "virtiofs", tag.Name(), "source")
		socket, socketErr := Fact(runner, "virtiofs", tag.Name(), "socket")
		for _, err := range []error{sourceErr, socketErr} {
			if err != nil && !errors.Is(err, fs.ErrNotExist) {
				return nil, err
			}
		}
		add(tag.Name(), source, socket)
	}
	for _, m := range ninePShare.FindAllStringSubmatch(string(readScript(runner)), -1) {
		add(m[2], m[1], "")
	}
	return list, nil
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
func ShareServers(runner string) (programs []string) {
	script := filepath.Join(runner, "bin", "virtiofsd-run")
	text := readSmallFile(script, 0)
	if text == nil {
		return nil
	}
	if m := supervisorScript.FindSubmatch(text); m != nil && !nixflake.IsHostPath(string(m[1]), filepath.Dir(runner)) {
		for _, m := range supervisedProgram.FindAllSubmatch(readSmallFile(string(m[1]), 0), -1) {
			programs = append(programs, string(m[1]))
		}
	}
	if len(programs) == 0 {
		return []string{script}
	}
	return programs
}
