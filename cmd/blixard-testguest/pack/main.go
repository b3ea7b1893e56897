// Command pack creates the initramfs of the test guest.
//
//	go run ./cmd/blixard-testguest/pack -kernel-dir DIR -o initrd
//	go run ./cmd/blixard-testguest/pack -vmlinuz vmlinuz -vmlinux vmlinux
//
// The second form extracts the ELF kernel from a compressed one. The forms can be combined.
//
// DIR contains the modules of one kernel: lib/modules/VERSION, or an unpacked kernel package. Unless
// -init names a program, pack builds cmd/blixard-testguest as a static, reproducible binary.
package main

import (
	"bytes"
	"crypto/sha256"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"

	"github.com/blixard/blixard/vmm/durable"
	"github.com/blixard/blixard/vmm/guest"
)

const initPackage = "github.com/blixard/blixard/cmd/blixard-testguest"

func main() {
	var o options
	flag.StringVar(&o.kernelDir, "kernel-dir", "", "directory with the kernel's modules below it")
	flag.StringVar(&o.init, "init", "", "the program to run as /init; built from "+initPackage+" when not given")
	flag.StringVar(&o.out, "o", "", "where to write the initramfs")
	flag.StringVar(&o.vmlinuz, "vmlinuz", "", "a compressed kernel (bzImage)")
	flag.StringVar(&o.vmlinux, "vmlinux", "", "where to write the same kernel as ELF")
	flag.Parse()

	wantsInitrd := o.out != "" && o.kernelDir != ""
	wantsKernel := o.vmlinux != "" && o.vmlinuz != ""
	hasWork := wantsInitrd || wantsKernel
	if !hasWork || flag.NArg() > 0 {
		flag.Usage()
		os.Exit(2)
	}

	if wantsInitrd {
		exitOnError(packInitrd(o))
	}
	if wantsKernel {
		exitOnError(unpackKernel(o))
	}
}

type options struct{ kernelDir, init, out, vmlinuz, vmlinux string }

func exitOnError(err error) {
	if err != nil {
		fmt.Fprintf(os.Stderr, "pack: %v\n", err)
		os.Exit(1)
	}
}

func packInitrd(o options) error {
	modules, err := guest.FindModules(os.DirFS(o.kernelDir))
	if err != nil {
		return fmt.Errorf("%s: %w", o.kernelDir, err)
	}
	program, err := initProgram(o.init)
	if err != nil {
		return err
	}

	var initrd bytes.Buffer
	if err := guest.Write(&initrd, guest.Files(program, modules)); err != nil {
		return err
	}
	fmt.Printf("%s: %d bytes, %d modules, sha256 %x\n", o.out, initrd.Len(), len(modules), sha256.Sum256(initrd.Bytes()))
	return durable.WriteFile(o.out, initrd.Bytes(), 0o644)
}

func unpackKernel(o options) error {
	image, err := os.ReadFile(o.vmlinuz)
	if err != nil {
		return err
	}
	var unpacked bytes.Buffer
	if err := guest.Vmlinux(&unpacked, bytes.NewReader(image)); err != nil {
		return fmt.Errorf("%s: %w", o.vmlinuz, err)
	}
	elf := unpacked.Bytes()
	fmt.Printf("%s: %d bytes, sha256 %x\n", o.vmlinux, len(elf), sha256.Sum256(elf))
	return durable.WriteFile(o.vmlinux, elf, 0o644)
}

// initProgram returns the content of the given program, or else builds the test guest.
func initProgram(given string) ([]byte, error) {
	if given != "" {
		return os.ReadFile(given)
	}

	dir, err := os.MkdirTemp("", "blixard-testguest-")
	if err != nil {
		return nil, err
	}
	defer func() { _ = os.RemoveAll(dir) }() // a temporary directory

	built := filepath.Join(dir, "init")
	cmd := exec.Command("go", "build", "-trimpath", "-buildvcs=false", "-ldflags=-s -w -buildid=", "-o", built, initPackage)
	cmd.Env = append(os.Environ(), "CGO_ENABLED=0", "GOOS=linux", "GOARCH=amd64")
	cmd.Stderr = os.Stderr
	if err := cmd.Run(); err != nil {
		return nil, fmt.Errorf("build %s: %w", initPackage, err)
	}
	return os.ReadFile(built)
}
