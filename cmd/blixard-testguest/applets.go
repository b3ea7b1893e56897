//go:build linux && amd64

package main

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/guest/pid1"
)

// applets are the only programs of the test guest. They are enough to test the input, output, exit
// code and timeout of an exec, and to use a raw disk.
var applets = map[string]func(args []string) error{
	"cat":   runCat,
	"date":  runDate,
	"dial":  runDial,
	"echo":  runEcho,
	"env":   runEnv,
	"false": func([]string) error { return errQuiet },
	"get":   runGet,
	"ls":    runLs,
	"put":   runPut,
	"sleep": runSleep,
	"true":  func([]string) error { return nil },
	"uname": runUname,
}

// errQuiet makes an applet fail without a message.
var errQuiet = errors.New("failed")

// linkApplets gives every applet a name in /bin.
func linkApplets(out *pid1.Console) {
	if err := os.MkdirAll("/bin", 0o755); err != nil {
		out.Printf("error: %v", err)
	}
	for name := range applets {
		if err := os.Symlink("/init", filepath.Join("/bin", name)); err != nil {
			out.Printf("error: %v", err)
		}
	}
}

// runApplet runs an applet, and returns its exit status.
func runApplet(name string, args []string) int {
	applet, ok := applets[name]
	if !ok {
		fmt.Fprintf(os.Stderr, "%s is the init of Blixard's test guest: it runs as PID 1 inside a microVM, and does nothing elsewhere\n", name)
		return 127
	}

	err := applet(args)
	if err == nil {
		return 0
	}
	if err != errQuiet {
		fmt.Fprintf(os.Stderr, "%s: %v\n", name, err)
	}
	return 1
}

func runCat(args []string) error {
	if len(args) == 0 {
		_, err := io.Copy(os.Stdout, os.Stdin)
		return err
	}
	for _, path := range args {
		if err := printFile(path); err != nil {
			return err
		}
	}
	return nil
}

func printFile(path string) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer f.Close()
	_, err = io.Copy(os.Stdout, f)
	return err
}

func runDate([]string) error {
	fmt.Println(time.Now().UTC().Format(time.RFC3339Nano))
	return nil
}

func runEcho(args []string) error {
	fmt.Println(strings.Join(args, " "))
	return nil
}

func runEnv([]string) error {
	fmt.Println(strings.Join(os.Environ(), "\n"))
	return nil
}

func runLs(args []string) error {
	if len(args) == 0 {
		args = []string{"."}
	}
	for _, dir := range args {
		entries, err := os.ReadDir(dir)
		if err != nil {
			return err
		}
		for _, entry := range entries {
			fmt.Println(entry.Name())
		}
	}
	return nil
}

func runSleep(args []string) error {
	if len(args) != 1 {
		return errors.New("want one argument: seconds, or a duration such as 1.5s")
	}

	duration, err := time.ParseDuration(args[0])
	if err != nil { // a number without a unit
		duration, err = time.ParseDuration(args[0] + "s")
	}
	if err != nil {
		return err
	}
	time.Sleep(duration)
	return nil
}

func runUname(args []string) error {
	var u unix.Utsname
	if err := unix.Uname(&u); err != nil {
		return err
	}
	line, err := unameLine(&u, args)
	if err != nil {
		return err
	}
	fmt.Println(line)
	return nil
}

// unameLine returns the fields that the flags select, in the order of uname(1).
func unameLine(u *unix.Utsname, args []string) (string, error) {
	const order = "snrvm"
	asked := ""
	for _, arg := range args {
		flags, hasDash := strings.CutPrefix(arg, "-")
		if flags == "a" {
			flags = order
		}
		areKnown := flags != "" && strings.Trim(flags, order) == ""
		if !hasDash || !areKnown {
			return "", fmt.Errorf("%s: want -a, or some of -s -n -r -v -m", arg)
		}
		asked += flags
	}

	if asked == "" {
		asked = "s"
	}

	var words []string
	fields := [][]byte{u.Sysname[:], u.Nodename[:], u.Release[:], u.Version[:], u.Machine[:]} // as in order
	for i, field := range fields {
		if strings.Contains(asked, order[i:i+1]) {
			words = append(words, unix.ByteSliceToString(field))
		}
	}
	return strings.Join(words, " "), nil
}
