package gate

const (
	TicketHeader = ticketHeader
	RecheckEvery = recheckEvery
)

var (
	MethodRights  = methodRights
	Purposes      = purposes
	RequestTicket = (*Gate).requestTicket
)
