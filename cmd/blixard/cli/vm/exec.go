package vm

import (
	"errors"
	"os"
	"strings"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/docker"
	"github.com/blixard/blixard/cmd/blixard/cli/draft"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// ExecCmd is 'blixard exec'.
type ExecCmd struct {
	Words []string `arg:"" name:"vm" passthrough:"partial" help:"The name of the VM, the command and its arguments." predictor:"vm"`

	Interactive bool `short:"i" help:"Send standard input to the program."`
	ProgramFlags
	EnvFlags
	Detach bool `short:"d" help:"Run the command in the background."`
	NoTTY  bool `name:"no-tty" short:"T" help:"As in Compose: send standard input, without a terminal."`
	IndexFlag

	// OneOff is ExecVMStart.one_off.
	OneOff bool `kong:"-"`
}

func (*ExecCmd) RunsProgram() {}

func (*ExecCmd) Help() string {
	return "Example: blixard exec -it web bash\n\n" +
		"As in Docker, the exit code is the program's, 126 if the program is missing or cannot be executed, " +
		"and 1 if the VM is missing or does not run. Other errors of Blixard have 125."
}

func (c *ExecCmd) Run(cli *cmdclient.Client) error {
	name, argv := splitCommand(c.Words)
	if len(argv) == 0 || strings.HasPrefix(argv[0], "-") {
		return docker.Misuse{Failure: &failure.Failure{
			What: "a command must follow the name of the VM",
			Next: "put flags first, as in 'blixard exec -it " + name + " sh'",
		}}
	}
	if c.NoTTY {
		c.Interactive = true
		c.TTY = nil
	}

	env, err := c.readEnv()
	if err != nil {
		return err
	}
	if !c.Detach {
		if err := c.checkInput(cli.Terminal, c.Interactive); err != nil {
			return err
		}
	}

	start := &blixardv1.ExecVMStart{
		Name:       name,
		Argv:       argv,
		Env:        env,
		WorkingDir: valueOf(c.Workdir),
		User:       valueOf(c.User),
		Detach:     c.Detach,
		OneOff:     c.OneOff,
	}
	return runProgram(cli, start, streams{input: c.Interactive, tty: valueOf(c.TTY)})
}

// AttachCmd is 'blixard attach'.
type AttachCmd struct {
	Name     string `arg:"" help:"Name of the VM." predictor:"vm"`
	NoStdin  bool   `help:"Do not send standard input to the program."`
	SigProxy bool   `default:"true" help:"Send signals to the program (default true)."`
}

func (*AttachCmd) RunsProgram() {}

func (c *AttachCmd) Run(cli *cmdclient.Client) error {
	vm, err := cli.GetVM(c.Name)
	if err != nil {
		return err
	}
	return attachToVM(cli, vm, streams{input: !c.NoStdin, keepSignals: !c.SigProxy})
}

// attachToVM is runProgram for the main program of a VM.
func attachToVM(cli *cmdclient.Client, vm *blixardv1.VM, connected streams) error {
	connected.tty = vm.GetEffectiveSpec().GetBoot().GetProgram().GetTerminal() && !connected.onlyStart
	err := runProgram(cli, &blixardv1.ExecVMStart{Name: vm.GetName(), Uid: vm.GetUid(), Attach: true}, connected)
	if f, ok := errors.AsType[startFailure](err); ok {
		f.Next = cmdclient.AdviseOnDisk(vm, f.exit)
	}
	return err
}

// splitCommand splits "NAME [--] COMMAND...".
func splitCommand(words []string) (name string, argv []string) {
	if len(words) > 1 && words[0] == "--" {
		words = words[1:]
	}
	if len(words) > 1 && words[1] == "--" {
		return words[0], words[2:]
	}
	return words[0], words[1:]
}

// ProgramFlags describe how the program of a container image or of exec is started.
type ProgramFlags struct {
	TTY        *bool   `name:"tty" short:"t" help:"Give the program a terminal."`
	Workdir    *string `short:"w" placeholder:"DIR" help:"Working directory (default: that of the image)."`
	User       *string `short:"u" placeholder:"USER[:GROUP]" help:"User, by name or number (default: that of the image)."`
	Privileged bool    `hidden:"" help:"Root always has all rights in a VM."`
}

// EnvFlags set the environment of a program, in a spec or in exec.
type EnvFlags struct {
	Env     []string `short:"e" sep:"none" placeholder:"NAME[=VALUE]" help:"Environment variable (default value: the one in your shell). Repeatable."`
	EnvFile []string `sep:"none" placeholder:"FILE" help:"File with one environment variable per line. Repeatable." predictor:"file"`
}

// readEnv returns the variables of --env-file and --env.
func (f *EnvFlags) readEnv() (map[string]string, error) {
	words, err := readLines("--env-file", f.EnvFile)
	if err != nil {
		return nil, err
	}

	env := map[string]string{}
	for _, word := range append(words, f.Env...) {
		name, value, hasValue := strings.Cut(word, "=")
		if hasValue {
			env[name] = value
		} else if inherited, isSet := os.LookupEnv(name); isSet {
			env[name] = inherited
		}
	}
	return env, nil
}

// readLines returns the lines of the files of a flag, except for empty lines and comments.
func readLines(flag string, files []string) (lines []string, _ error) {
	for _, file := range files {
		text, err := draft.ReadTextFile(file)
		if err != nil {
			return nil, failure.Usagef("%s: %v", flag, err)
		}

		for line := range strings.Lines(string(text)) {
			line = strings.TrimRight(line, "\r\n")
			line = strings.TrimLeft(line, " \t")
			if line != "" && !strings.HasPrefix(line, "#") {
				lines = append(lines, line)
			}
		}
	}
	return lines, nil
}

// checkInput rejects a pipe as the input of a terminal, where the program would never see its end.
func (f *ProgramFlags) checkInput(t *output.Terminal, interactive bool) error {
	typesIntoTerminal := interactive && valueOf(f.TTY)
	if typesIntoTerminal && !output.IsTerminal(t.In) {
		return docker.Misuse{Failure: &failure.Failure{What: "standard input is not a terminal", Next: "use -i without -t"}}
	}
	return nil
}
