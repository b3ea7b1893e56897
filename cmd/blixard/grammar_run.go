package main

import "time"

// These commands have the names and flags of Docker's.

// ProgramFlags are the flags of run and exec.
type ProgramFlags struct {
	Interactive bool     `short:"i" help:"Send standard input to the program."`
	TTY         bool     `name:"tty" short:"t" help:"Give the program a terminal."`
	Env         []string `short:"e" sep:"none" placeholder:"NAME[=VALUE]" help:"Environment variable (default value: the one in your shell). Repeatable."`
	EnvFile     []string `sep:"none" placeholder:"FILE" help:"File with one environment variable per line. Repeatable." predictor:"file"`
	Workdir     string   `short:"w" placeholder:"DIR" help:"Working directory (default: that of the image)."`
	User        string   `short:"u" placeholder:"USER[:GROUP]" help:"User, by name or number (default: that of the image)."`
}

type VMRunCmd struct {
	Words []string `arg:"" name:"image" passthrough:"partial" help:"The image, optionally followed by a command to run in it." predictor:"image"`

	Detach bool   `short:"d" help:"Run the VM in the background, and print its name."`
	Name   string `placeholder:"NAME" help:"Name of the VM (default: two random words)."`
	Rm     bool   `help:"Delete the VM when its program ends."`
	ProgramFlags
	Entrypoint *string           `placeholder:"PROGRAM" help:"Program that replaces the entry point and the command of the image."`
	Publish    []string          `short:"p" sep:"none" placeholder:"[ADDRESS:]HOST:GUEST[/udp]" help:"Forward a port of the host to the VM. Repeatable."`
	Volume     []string          `short:"v" sep:"none" placeholder:"NAME:/PATH[:ro]" help:"Mount a volume, which is created if necessary. Repeatable."`
	Memory     sizeFlag          `short:"m" placeholder:"SIZE" help:"Memory, such as 256m or 2g (default 512m)."`
	Cpus       float64           `placeholder:"N" help:"Number of vCPUs, rounded up (default 1)."`
	Size       sizeFlag          `placeholder:"SIZE" help:"How much the VM can write outside of volumes (default 20g)."`
	Pull       string            `enum:"missing,always,never" default:"missing" placeholder:"WHEN" help:"When to pull the image: missing, always or never (default missing)."`
	Restart    string            `enum:"no,never,on-failure,always,unless-stopped" default:"no" placeholder:"POLICY" help:"Restart the program after its end: no, on-failure or always (default no)."`
	Network    []string          `sep:"none" default:"user" placeholder:"NAME" help:"Network to attach: its name, none, or user for NAT (default user). Repeatable." predictor:"network"`
	Label      map[string]string `short:"l" mapsep:"none" placeholder:"KEY=VALUE" help:"Label of the VM. Repeatable."`
	Require    map[string]string `mapsep:"none" placeholder:"KEY=VALUE" help:"Label that the host must have. Repeatable."`
	Health     string            `placeholder:"PROBE" help:"Health check: agent, tcp://HOST:PORT or http://HOST:PORT/PATH."`
	OnHostLoss string            `placeholder:"WHAT" help:"wait for a lost host, or replace the VM elsewhere without its files (default wait; replace with --rm)."`
	StopGrace  time.Duration     `default:"10s" placeholder:"TIME" help:"Time to shut down before the VM is killed (default 10s)."`
	Hypervisor string            `placeholder:"NAME" help:"Hypervisor. Only qemu runs container images."`
}

func (*VMRunCmd) Help() string {
	return `Examples:

  blixard run -it debian:12
  blixard run -d --name web -p 8080:80 nginx
  blixard run --rm -v data:/data debian:12 ls /data

` + programExitCodes
}

const programExitCodes = "The exit code is the program's, 125 for an error of Blixard, 126 if the program cannot be executed, or 127 if it does not exist."

type VMExecCmd struct {
	Words []string `arg:"" name:"vm" passthrough:"partial" help:"The name of the VM, the command and its arguments." predictor:"vm"`
	ProgramFlags
}

func (*VMExecCmd) Help() string { return "Example: blixard exec -it web bash\n\n" + programExitCodes }

type VMAttachCmd struct {
	Name string `arg:"" help:"Name of the VM." predictor:"vm"`
}

type VMCopyCmd struct {
	From string `arg:"" help:"Source: PATH, VM:PATH, or - for a tar archive. DIR/. is the content of a directory." predictor:"file"`
	To   string `arg:"" help:"Destination: PATH, VM:PATH, or - for a tar archive." predictor:"file"`

	Archive    bool `short:"a" help:"Keep the owners of the files."`
	FollowLink bool `short:"L" help:"Copy the target of a source that is a symbolic link."`
}

type PsCmd struct {
	All   bool `short:"a" help:"Also list VMs that have ended."`
	Quiet bool `short:"q" help:"Print only the names."`
}

type LogsCmd struct {
	Name   string `arg:"" help:"Name of the VM." predictor:"vm"`
	Follow bool   `short:"f" help:"Show new output until the VM ends."`
	Tail   *uint  `short:"n" placeholder:"LINES" help:"Number of lines to show from the end (default: all)."`
}

type RmCmd struct {
	Names []string `arg:"" name:"name" help:"Names of VMs." predictor:"vm"`
	Force bool     `short:"f" help:"Also delete VMs that are running."`
}
