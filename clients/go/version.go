package lockfence

// Version is the release of lockfence that this library belongs to.
const Version = "2.0.0"
