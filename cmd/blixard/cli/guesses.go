package cli

import (
	"fmt"
	"strings"

	"github.com/alecthomas/kong"

	"github.com/blixard/blixard/cmd/blixard/cli/docker"
	"github.com/blixard/blixard/cmd/blixard/failure"
)

// A command has one name. Any other name that a user may try gets a pointer to it, and is not an alias,
// so that scripts and messages all use the same words. The parser would only suggest a similar spelling, such as stop for top.

// guessedCommands has the advice for the commands that explainWord can't derive from the grammar.
var guessedCommands = map[string]string{
	"down":        "'blixard compose down' deletes a project, and 'blixard node stop' stops the node of this machine",
	"shutdown":    "blixard node stop-vms",
	"dev-cluster": "blixard cluster dev",
	"debug":       "blixard node profile NODE",
	"auth":        "use 'blixard user can-i' for your rights, or 'blixard cluster verify-access' for revocations",
	"sim":         "run the program blixard-sim",
	"info":        "blixard status",
	"ls":          "blixard ps",
	"list":        "blixard ps",
	"update":      "blixard vm update NAME",
	"scale":       "blixard compose up -d --scale SERVICE=N",
	"service":     "'blixard deploy' creates services, and 'blixard ps' lists their VMs",
	"swarm":       "use 'blixard node invite' to add a machine",
	"undo":        "blixard help undo",
	"restore":     "'blixard help undo' shows which command restores what",

	"system info":   "blixard status",
	"system events": "blixard events",
	"system prune":  "use 'blixard container prune', 'blixard image prune' and 'blixard volume prune'",

	"cluster backup": "'blixard backup create' saves the data, and 'blixard cluster save-state FILE' only the state of the cluster",
	"image import":   "blixard image load -i FILE",
	"secret update":  "blixard secret create --replace NAME",
	"user set-role":  "blixard user update NAME --role ROLE",
	"backup run":     "blixard backup create",
	"volume backup":  "blixard backup create NAME",
	"volume restore": "'blixard help undo' shows which command restores what",

	"network connect":    "blixard vm update NAME --network NETWORK",
	"network disconnect": "blixard vm update NAME --network NETWORK",
	"network prune":      "blixard network delete NAME",

	"node top":     "blixard node stats",
	"node ps":      "blixard vm list",
	"node join":    "blixard cluster join TOKEN",
	"node update":  "use 'blixard node label', 'blixard node cordon' or 'blixard node drain'",
	"node restore": "use 'blixard node uncordon NODE' to end a drain",
	"node undrain": "use 'blixard node uncordon NODE' to end a drain",

	"vm rm":      "'blixard rm NAME' works as in Docker, and 'blixard vm delete NAME' also shuts a running VM down",
	"vm log":     "blixard logs NAME",
	"vm top":     "use 'blixard top NAME' for processes, or 'blixard stats' for resource usage",
	"vm unpause": "blixard vm resume NAME",
	"vm move":    "blixard vm migrate NAME",

	"compose create": "blixard compose up -d",
	"compose scale":  "blixard compose up -d --scale SERVICE=N",
}

// synonyms has the verbs that a user may mean by another word, the most likely one first.
var synonyms = map[string]string{
	"show":     "get status list",
	"describe": "get status list",
	"inspect":  "get status list",
	"info":     "get status list",
	"status":   "get list",
	"get":      "status list",
	"ps":       "list",
	"set":      "update use enable",
	"edit":     "update enable",
	"update":   "enable",
	"resize":   "update",
	"grow":     "update",
	"add":      "create invite",
	"new":      "create invite",
	"create":   "invite",
	"delete":   "remove revoke purge",
	"remove":   "delete revoke purge",
	"rm":       "revoke purge",
}

const onlyThisMachine = "the command acts only on this machine; 'blixard node drain NODE' moves the VMs of any node away"

// guessedArguments has the advice for an argument that a command does not take.
var guessedArguments = map[string]string{
	"load":          "name the archive with -i FILE",
	"image load":    "name the archive with -i FILE",
	"user update":   "use --role ROLE",
	"node stop":     onlyThisMachine,
	"node stop-vms": onlyThisMachine,
	"node restart":  onlyThisMachine,
}

// explainWord returns the error for an unexpected word after a command, a group or the root, or nil if there is no advice.
func explainWord(before *kong.Node, word string) *failure.Failure {
	if next := guessedArguments[pathOf(before)]; next != "" {
		return &failure.Failure{Code: failure.ExitUsage, What: "unexpected argument " + word, Next: next}
	}

	// The parser passes an unknown word to the default command of a group.
	group := before
	if before.Parent != nil && before.Parent.DefaultCmd == before {
		group = before.Parent
	}
	if len(group.Children) == 0 {
		return nil
	}

	guess := strings.TrimSpace(pathOf(group) + " " + word)
	f := &failure.Failure{Code: failure.ExitUsage, What: fmt.Sprintf("there is no command %q", guess), Next: guessedCommands[guess]}
	if f.Next != "" {
		return f
	}

	isDockers := group.Parent == nil || group.Name == "image" || group.Name == "compose"
	if refusal := docker.ExplainCommand(word); refusal != nil && isDockers {
		refusal.What = f.What
		return refusal
	}

	meant := findMeant(group, word)
	if len(meant) == 0 {
		return nil
	}
	f.Next = "blixard " + strings.Join(meant, ", or blixard ")
	return f
}

// findMeant returns the commands that a user may mean by a word that a group lacks.
func findMeant(group *kong.Node, word string) (meant []string) {
	// The noun is missing, as in 'blixard drain'.
	if group.Parent == nil {
		for _, noun := range group.Children {
			if command := findChild(noun, word); command != nil {
				meant = append(meant, synopsisOf(command))
			}
		}
		return meant
	}

	for verb := range strings.FieldsSeq(synonyms[word]) {
		if command := findChild(group, verb); command != nil {
			return []string{synopsisOf(command)}
		}
	}

	// Docker's commands for containers have no noun. The grammar of the parser lacks them, because it is narrowed.
	isAboutVMs := group.Name == "vm" || group.Name == "compose"
	if command := findChild(Grammar().Node, word); command != nil && command.Leaf() && isAboutVMs {
		return []string{synopsisOf(command)}
	}
	return nil
}

// synopsisOf returns the words of a command with its required arguments, such as "vm get NAME".
func synopsisOf(command *kong.Node) string {
	synopsis := pathOf(command)
	for _, argument := range command.Positional {
		if argument.Required {
			synopsis += " " + strings.ToUpper(argument.Name)
		}
	}
	return synopsis
}
