// task.js STEPS: a CPU-bound task. With "rate", it prints the steps that it does in a second.

function step(value) {
    for (let term = 0; term < 100000; term++) value = (value * 31 + term) % 1000003;
    return value;
}

let value = 1;

function rate() {
    let steps = 0;
    for (const end = Date.now() + 1500; Date.now() < end; steps++) value = step(value);
    return steps / 1.5;
}

if (process.argv[2] === "rate") {
    rate(); // Lets the compiler finish.
    console.log(rate());
} else {
    const steps = Number(process.argv[2]);
    for (let done = 0; done < steps; done++) value = step(value);
    console.log(steps, value);
}
