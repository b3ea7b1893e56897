package executor

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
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

	parent := strconv.Itoa(process.PID)
	pids := []string{parent}
	lists, _ := filepath.Glob("/proc/" + parent + "/task/*/children") // the pattern is valid
	for _, file := range lists {
		children, _ := os.ReadFile(file) // a thread may have ended
		pids = append(pids, strings.Fields(string(children))...)
	}

	var failures []error
	for _, pid := range pids {
		failures = append(failures, eraseOption("/proc/"+pid))
	}
	return errors.Join(failures...)
}

// eraseOption overwrites the value of kernelArgsOption with zeros, in the memory of the process with this directory.
func eraseOption(procDir string) error {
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

	cmdlineAddress, err := readCmdlineAddress(procDir)
	if err != nil {
		return err
	}
	valueStart := match[2]
	valueEnd := match[3]
	zeros := make([]byte, valueEnd-valueStart)
	_, err = memory.WriteAt(zeros, cmdlineAddress+int64(valueStart))
	return err
}

// readCmdlineAddress returns the address of the command line in the memory of a process.
func readCmdlineAddress(procDir string) (int64, error) {
	// The numbers of two fields in proc_pid_stat(5). The name may contain spaces, and ends with the last parenthesis.
	const (
		firstFieldAfterName = 3
		argStartField       = 48
	)

	stat, err := os.ReadFile(procDir + "/stat") // after an error, the fields are missing
	afterName := stat[bytes.LastIndexByte(stat, ')')+1:]
	fields := bytes.Fields(afterName)

	index := argStartField - firstFieldAfterName
	if len(fields) <= index {
		return 0, fmt.Errorf("%s/stat has %d fields (%v)", procDir, len(fields), err)
	}
	return strconv.ParseInt(string(fields[index]), 10, 64)
}
