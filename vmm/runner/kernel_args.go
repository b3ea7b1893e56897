package runner

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"

	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/shim/vmdir"
)

// kernelArgsOption matches the option of QEMU or cloud-hypervisor in /proc/PID/cmdline.
var kernelArgsOption = regexp.MustCompile(`\x00(?:-append|--cmdline)\x00([^\x00]+)`)

// eraseKernelArgs overwrites the kernel arguments in the command lines of a VM's process and its
// children. The hypervisor must have read them.
func eraseKernelArgs(p shim.Process) (err error) {
	if !vmdir.Alive(p) {
		return nil
	}
	pids := []string{strconv.Itoa(p.PID)}
	lists, _ := filepath.Glob("/proc/" + pids[0] + "/task/*/children")
	for _, file := range lists {
		children, _ := os.ReadFile(file) // a thread may have ended
		pids = append(pids, strings.Fields(string(children))...)
	}
	for _, pid := range pids {
		err = errors.Join(err, eraseOption("/proc/"+pid))
	}
	return err
}

func eraseOption(process string) error {
	// Opened first, so that a later process with the same pid is never written to.
	memory, err := os.OpenFile(process+"/mem", os.O_WRONLY, 0)
	if err == nil {
		defer memory.Close()
	}
	line, _ := os.ReadFile(process + "/cmdline") // empty after the exit
	at := kernelArgsOption.FindSubmatchIndex(line)
	if at == nil {
		return nil
	}
	if err != nil {
		return err
	}
	const argStart = 48 - 3 // see proc_pid_stat(5); the third field follows the name
	stat, err := os.ReadFile(process + "/stat")
	fields := bytes.Fields(stat[bytes.LastIndexByte(stat, ')')+1:])
	if len(fields) <= argStart {
		return fmt.Errorf("%s/stat has %d fields (%v)", process, len(fields), err)
	}
	start, err := strconv.ParseInt(string(fields[argStart]), 10, 64)
	if err == nil {
		_, err = memory.WriteAt(make([]byte, at[3]-at[2]), start+int64(at[2]))
	}
	return err
}
