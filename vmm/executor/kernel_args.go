package executor

import (
	"errors"
	"fmt"
	"os"
	"regexp"
	"strconv"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/procfile"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/shim/vmdir"
)

// kernelArgsOption matches the option of QEMU or cloud-hypervisor in /proc/PID/cmdline.
var kernelArgsOption = regexp.MustCompile(`\x00(?:-append|--cmdline)\x00([^\x00]+)`)

// hideKernelArgs removes the kernel arguments of an image VM from the output of ps. The hypervisor must have read them.
func (v *vm) hideKernelArgs() {
	bootsImage := v.rec.Nix == nil && v.rec.Hypervisor != blixardv1.Hypervisor_HYPERVISOR_PROCESS
	if bootsImage && v.shim != nil {
		v.h.warnIfError("the kernel arguments of a VM stay visible in ps", eraseKernelArgs(v.shim.Hello().VM))
	}
}

// eraseKernelArgs overwrites the kernel arguments in the command lines of a VM's process and its children.
func eraseKernelArgs(process shim.Process) error {
	if !vmdir.Alive(process) {
		return nil
	}

	failures := []error{eraseOption(process.PID)}
	for _, child := range procfile.Children(process.PID) {
		failures = append(failures, eraseOption(child))
	}
	return errors.Join(failures...)
}

// eraseOption overwrites the value of kernelArgsOption with zeros, in the memory of a process.
func eraseOption(pid int) error {
	procDir := "/proc/" + strconv.Itoa(pid)

	// Opened first, so that a later process with the same pid is never written to. An error matters only for a process
	// that has the option.
	memory, openErr := os.OpenFile(procDir+"/mem", os.O_WRONLY, 0)
	if openErr == nil {
		defer memory.Close() // writes to memory are not buffered
	}

	cmdline, _ := os.ReadFile(procDir + "/cmdline") // empty after the exit
	match := kernelArgsOption.FindSubmatchIndex(cmdline)
	if match == nil {
		return nil
	}
	if openErr != nil {
		return openErr
	}

	stat, err := procfile.ReadStat(pid)
	if err != nil {
		return err
	}
	if stat.ArgStart == 0 {
		return fmt.Errorf("%s/stat lacks the address of the command line", procDir)
	}

	valueStart := match[2]
	valueEnd := match[3]
	zeros := make([]byte, valueEnd-valueStart)
	_, err = memory.WriteAt(zeros, stat.ArgStart+int64(valueStart))
	return err
}
