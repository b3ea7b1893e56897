package ext4

import (
	"bytes"
	"context"
	"debug/elf"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path"
	"strings"

	"github.com/blixard/blixard/vmm/guest/abi"
)

// ErrNoChecker means that this machine lacks an e2fsck that guests can run.
var ErrNoChecker = errors.New("e2fsck for x86-64 is not installed")

// CheckerFiles returns this machine's e2fsck with its loader and its libraries, by their absolute paths in a guest.
// e2fsck itself is not run here, because a damaged or hostile file system could take it over.
func CheckerFiles(ctx context.Context) (map[string][]byte, error) {
	program, ok := findProgram("e2fsck")
	if !ok {
		return nil, ErrNoChecker
	}
	loader, err := loaderOf(program)
	if err != nil {
		return nil, err
	}

	sources := map[string]string{abi.CheckerPath: program}
	if loader != "" {
		sources[loader] = loader
		listing, err := exec.CommandContext(ctx, loader, "--list", program).Output()
		if err != nil {
			return nil, fmt.Errorf("list the libraries of %s: %w", program, err)
		}

		// A line is "libc.so.6 => /lib/libc.so.6 (0x7f3a12000000)".
		for line := range strings.Lines(string(listing)) {
			if words := strings.Fields(line); len(words) > 2 && words[1] == "=>" {
				sources[path.Join(abi.CheckerLibraries, path.Base(words[0]))] = words[2]
			}
		}
	}

	files := map[string][]byte{}
	for name, source := range sources {
		files[name], err = os.ReadFile(source)
		if err != nil {
			return nil, err
		}
	}
	return files, nil
}

// loaderOf returns the path of a program's dynamic loader, or "" if the program is static.
func loaderOf(program string) (string, error) {
	file, err := elf.Open(program)
	if err != nil {
		return "", fmt.Errorf("read %s: %w", program, err)
	}
	defer file.Close()
	if file.Machine != elf.EM_X86_64 {
		return "", ErrNoChecker
	}

	for _, segment := range file.Progs {
		if segment.Type == elf.PT_INTERP {
			name, err := io.ReadAll(segment.Open())
			return string(bytes.TrimRight(name, "\x00")), err
		}
	}
	return "", nil
}
