package archive

import "fmt"

// maxOmissionBytes limits the named omissions, so that their list fits into one message of the agent.
const maxOmissionBytes = 4000

// Omissions collects what a copy leaves out, for a user on another machine. The zero value is an empty list.
type Omissions struct {
	named      []string
	namedBytes int
	others     int
}

// Add records an omission, such as "the device" with a name.
func (o *Omissions) Add(what, name string) {
	if o.namedBytes > maxOmissionBytes {
		o.others++
		return
	}
	described := fmt.Sprintf("%s %.200q", what, name)
	o.named = append(o.named, described)
	o.namedBytes += len(described)
}

// List returns a phrase for each omission. The last phrase of a long list counts those that are not named.
func (o *Omissions) List() []string {
	if o.others == 0 {
		return o.named
	}
	return append(o.named, fmt.Sprintf("the rest of this list (%d more)", o.others))
}
