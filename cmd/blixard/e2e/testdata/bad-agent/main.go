// Command bad-agent stands for a release of the agent that passes the test boot of a server, and fails in each real VM.
package main

import (
	"os"
	"syscall"
	"time"
)

func main() {
	if _, err := os.Stat("/blixard/program.json"); err == nil {
		os.Exit(1) // the kernel panics without its first process
	}

	_ = syscall.Mount("dev", "/dev", "devtmpfs", 0, "")
	console, _ := os.OpenFile("/dev/console", os.O_WRONLY, 0)
	_, _ = console.WriteString("blixard-guest: up\n")
	time.Sleep(time.Second) // for the serial port
	_ = syscall.Reboot(syscall.LINUX_REBOOT_CMD_RESTART)
}
