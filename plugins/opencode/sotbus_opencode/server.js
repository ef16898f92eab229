export default { id: "sotbus", server: server1, setup: server2 };
