//go:build linux && amd64

package main

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"os"
	"syscall"

	"github.com/blixard/blixard/vmm/guest/abi"
	"github.com/blixard/blixard/vmm/guest/boot"
	"github.com/blixard/blixard/vmm/guest/container"
)

// runVolumeAction carries out an action such as abi.FillVolume, and returns its exit code. Standard output gets
// warnings, and standard error the reason of a failure.
func runVolumeAction(action string) int {
	var err error
	switch action {
	case abi.HoldVolume:
		_, err = io.Copy(io.Discard, os.Stdin)
	case abi.FillVolume, abi.ReplaceVolume:
		warn := func(what, name string) { fmt.Printf("Warning: %s %.200q was not copied.\n", what, name) }
		err = container.Import(abi.VolumeDir, bufio.NewReaderSize(os.Stdin, 64<<10), action == abi.ReplaceVolume, warn)
	case abi.CheckVolume:
		err = withCheckedDisk(container.CheckDisk)
	case abi.RepairVolume:
		err = withCheckedDisk(container.RepairDisk)
	default:
		err = fmt.Errorf("the agent does not support the action %q", action)
	}
	if err == nil {
		return 0
	}

	fmt.Fprintln(os.Stderr, err)
	switch {
	case errors.Is(err, container.ErrNotEmpty):
		return abi.ExitVolumeNotEmpty
	case errors.Is(err, syscall.ENOSPC):
		return abi.ExitVolumeFull
	case errors.Is(err, container.ErrDamaged):
		return abi.ExitVolumeDamaged
	case errors.Is(err, container.ErrNoFileSystem):
		return abi.ExitNoFileSystem
	}
	return 1
}

// withCheckedDisk calls do with the device of abi.CheckedDisk, and with standard output.
func withCheckedDisk(do func(device string, output io.Writer) error) error {
	cmdline, err := os.ReadFile("/proc/cmdline")
	if err != nil {
		return err
	}
	params, err := boot.Parse(string(cmdline))
	if err != nil {
		return err
	}

	name, err := params.FindDisk(os.DirFS("/sys/block"), abi.CheckedDisk)
	if err != nil {
		return err
	}
	return do("/dev/"+name, os.Stdout)
}
