// Calls the service for ever, and prints the name of the instance that answered.

const grpc = require('@grpc/grpc-js')
require('@grpc/grpc-js-xds').register()

const client = new grpc.Client('xds:///api', grpc.credentials.createInsecure())
const decode = (message) => message.subarray(2).toString()

function call() {
  client.makeUnaryRequest('/test.Api/Name', Buffer.from, decode, '', (error, name) => {
    console.log(error ? `error ${error.message}` : name)
    setTimeout(call, 5)
  })
}
call()
