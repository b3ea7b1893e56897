package resource

// ListedFields lets the test of Reduce import package gate, which imports this one.
var ListedFields = listedFields
